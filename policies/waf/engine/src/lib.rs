//! The engine of the web application firewall.
//!
//! It reads bodies with `quick-xml`, `regex-automata`, and its own parsers for JSON, forms and
//! multipart. They accept no DTD, and at most 128 levels, 20,000 values, 1,000 fields or parts, and
//! 1 MiB of names.
#![cfg_attr(
    not(test),
    deny(
        clippy::indexing_slicing,
        clippy::panic,
        clippy::expect_used,
        clippy::unreachable
    )
)]

mod arguments;
mod body;
mod built_in;
mod byte_table;
mod conversion;
mod detect;
mod escapes;
mod fields;
mod graphql;
mod head;
mod html;
pub mod request;
pub mod rules;
mod sql;
mod unclear;
mod work;
mod yielding;

pub use arguments::ARGUMENTS_MAX;
pub use built_in::{RULES, Rule, TOO_LARGE_RULE};
pub use detect::{CRITICAL, Detection, unclear_body, unclear_head};
pub use head::Head;
pub use html::find_script;
pub use sql::find_sql;
pub use unclear::Unclear;
pub use work::Progress;
pub use yielding::{run_to_end, yield_now};
