//! The table of all targets. Each of these modules has a function `fuzz`.

mod account;
mod admin;
mod chitchat;
mod compressed;
mod convert;
mod document;
mod expression;
mod ext_proc;
mod floating_ips;
mod framing;
mod gossip;
mod headers;
mod hello;
mod imports;
mod journal;
mod jwt;
mod login;
mod path;
mod peer_certificate;
mod proto;
mod proto_files;
mod proxy_header;
mod records;
mod request;
mod responses;
mod signing_request;
mod sinks;
mod summaries;
mod tokens;
mod transcode;
mod usage;
mod validate;
mod waf;

/// Calls a macro with the names of all targets.
#[macro_export]
macro_rules! with_target_names {
    ($callback:ident) => {
        $callback! {
            account admin chitchat compressed convert document expression ext_proc floating_ips
            framing gossip headers hello imports journal jwt login path peer_certificate proto
            proto_files proxy_header records request responses signing_request sinks summaries
            tokens transcode usage validate waf
        }
    };
}

/// A function that panics if a property does not hold for its input.
pub type Target = fn(&[u8]);

macro_rules! define_find_target {
    ($($name:ident)*) => {
        /// Returns the target with this name.
        // Inlined, so that the linker can remove the other targets if the name is a constant.
        #[inline(always)]
        pub fn find_target(name: &str) -> Option<Target> {
            match name {
                $(stringify!($name) => Some(self::$name::fuzz),)*
                _ => None,
            }
        }
    };
}

with_target_names!(define_find_target);
