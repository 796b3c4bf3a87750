//! Base64 for bodies, with vector instructions where the library has them.
//!
//! These engines are not constants, because they look at the processor. For short texts, such as
//! credentials, the constants of the library are as fast.

use std::sync::LazyLock;

use base64::engine::{GeneralPurposeConfig, general_purpose::PAD};

cfg_select! {
    any(target_arch = "x86_64", all(target_arch = "aarch64", target_feature = "neon")) => {
        /// The fastest engine for this kind of processor.
        pub type BulkEngine = base64::engine::Simd;

        /// Returns an engine for the alphabet with `+` and `/`.
        pub fn standard(config: GeneralPurposeConfig) -> BulkEngine {
            BulkEngine::standard(config)
        }

        /// Returns an engine for the alphabet with `-` and `_`.
        pub fn url_safe(config: GeneralPurposeConfig) -> BulkEngine {
            BulkEngine::url_safe(config)
        }
    }
    _ => {
        /// The fastest engine for this kind of processor.
        pub type BulkEngine = base64::engine::GeneralPurpose;

        /// Returns an engine for the alphabet with `+` and `/`.
        pub fn standard(config: GeneralPurposeConfig) -> BulkEngine {
            BulkEngine::new(&base64::alphabet::STANDARD, config)
        }

        /// Returns an engine for the alphabet with `-` and `_`.
        pub fn url_safe(config: GeneralPurposeConfig) -> BulkEngine {
            BulkEngine::new(&base64::alphabet::URL_SAFE, config)
        }
    }
}

/// The standard alphabet, with padding.
pub static STANDARD: LazyLock<BulkEngine> = LazyLock::new(|| standard(PAD));
