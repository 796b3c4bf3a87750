//! The engine of the web application firewall.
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
