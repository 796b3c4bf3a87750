//! The chain of policies, compositions, and the policies that cache, change or inspect messages.

mod address_lists;
mod ban_oracle;
mod cache;
mod closed_objects;
mod compose;
mod compress;
mod ext_proc;
mod formats;
mod panics;
mod policy_reviews;
mod readings;
mod shadow;
mod transcode;
mod transform;
mod uploads;
mod validate;
mod waf;
mod waf_rules;
mod waiting_policies;
