//! The language of ModSecurity rules, as the OWASP Core Rule Set (CRS) uses it.
//!
//! ```
//! use std::sync::Arc;
//! use waf_engine::{
//!     Progress,
//!     request::{Field, Request},
//!     rules::{Files, Inspection, Phase, Program, RuleSet, Scratch, Settings},
//! };
//!
//! let mut files = Files::default();
//! let rule = r#"SecRule ARGS "@rx (?i)drop\s+table" "id:100,phase:1,deny,msg:'No SQL'""#;
//! files.insert("rules/own.conf", rule);
//! let program = Program::compile(&RuleSet::parse(&files).unwrap(), &Settings::new(1)).unwrap();
//!
//! let comment = Field { name: b"comment".to_vec(), value: b"DROP TABLE users".to_vec() };
//! let request = Request { query: vec![comment], ..Request::default() };
//! let mut inspection = Inspection::new(Arc::new(program), [].into(), 5);
//! let mut scratch = Scratch::default();
//! inspection.begin(Phase::Head);
//! while inspection.advance(&request, &mut scratch, 100_000) == Progress::More {}
//! assert!(inspection.is_denied());
//! assert_eq!(inspection.findings()[0].target, "ARGS:comment");
//! ```
//!
//! - [`Files`] has the files of a rule set, and [`RuleSet`] the rules in them.
//! - A [`Program`] has the rules of one paranoia level. Rules that don't depend on the request are
//!   evaluated when it is compiled.
//! - An [`Inspection`] runs a program on a request. One search for the literals of all rules finds
//!   the few rules that can match a value.

mod action;
mod apply;
mod archive;
mod budget;
mod bytes;
mod candidates;
mod condition;
mod constants;
mod effect;
mod error;
mod exception;
mod filter;
mod finding;
mod inspection;
mod literals;
mod names;
mod operator;
mod pattern;
mod phrases;
mod program;
mod readers;
mod recent;
mod rule;
mod rule_set;
mod run;
mod scratch;
mod search;
pub(crate) mod signatures;
mod survey;
mod syntax;
mod target;
mod template;
mod texts;
mod transform;
mod values;
mod variables;

pub use archive::{Files, UNPACKED_BYTES_MAX};
pub use error::{RuleError, SourceLocation};
pub use exception::{BuiltInExceptionError, Exception};
pub(crate) use finding::format_target;
pub use finding::{FINDINGS_MAX, Finding, VALUE_MAX};
pub use inspection::Inspection;
pub use program::{Program, Settings};
pub use rule::Phase;
pub use rule_set::RuleSet;
pub use scratch::Scratch;
pub(crate) use target::List;

#[cfg(test)]
mod tests;
