//! Small utilities that several crates need. Look here before you write one.
//!
//! This crate uses no async runtime and no other crate of the workspace, so every crate can depend
//! on it.

pub mod accept;
pub mod address;
pub mod address_set;
pub mod backoff;
pub mod budget;
pub mod bulk_base64;
pub mod cidr;
pub mod clock;
pub mod command_line;
pub mod connection_limiter;
pub mod contexts;
pub mod cookie;
pub mod file;
pub mod grpc;
pub mod handover;
pub mod hash_secret;
pub mod header_value;
pub mod hex;
pub mod html;
pub mod key_material;
pub mod limit_key;
pub mod log_limit;
pub mod log_writer;
pub mod media_type;
pub mod pem;
pub mod percent;
pub mod random;
pub mod regex;
pub mod secret;
pub mod secret_calls;
pub mod stderr;
pub mod stripes;
pub mod suggest;
pub mod text;
pub mod text_file;
pub mod url;
pub mod weight;
