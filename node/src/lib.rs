//! A node of a Phalanx cluster. [`main`] is the program `gwnode`, with any catalog of policy types.
//!
//! A module uses only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `cli` | the commands of `gwnode` |
//! | `run` | starts, connects and stops all parts; forms or joins a cluster |
//! | `files` | `gwnode serve` and `gwnode check` |
//! | `admin` | the admin API |
//! | `rollout` | which config the data plane serves; guards and canaries |
//! | `floating_ips` | takes and hands over floating IPs, with the announcer |
//! | `notify` | notifications to webhooks |
//! | `registries` | runs the clients of Kubernetes and Consul, and the controller |
//! | `uploads` | stores the files of the config, and deletes old ones |
//! | `doctor` | the checks of `gwctl doctor` |
//! | `blame` | whether a revision can be the cause of harm |
//! | `node` | the state of a running node, as the admin API and the doctor see it |
//! | `backup` | the content of backups, and scheduled backups |
//! | `acme` | orders and renews certificates |
//! | `tasks`, `traffic` | background tasks; traffic statistics |
//! | `cluster` | membership, joining, gossip, and calls between members |
//! | `settings` | the settings of this process |
//! | `identity` | the node's key and certificate, and the cluster's CA |
//! | `window_limiter` | the local rate limits of joins and logins |
//! | `background` | the frame of background tasks |
//! | `tokens`, `auth_failures`, `os` | tokens and keys; failed logins; files and signals |

// The print macros panic if the output can't be written.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod acme;
mod admin;
mod auth_failures;
mod background;
mod backup;
mod blame;
mod cli;
mod cluster;
mod doctor;
mod files;
mod floating_ips;
#[doc(hidden)]
pub mod fuzzing;
mod identity;
mod node;
mod notify;
mod os;
mod registries;
mod rollout;
mod run;
mod settings;
mod tasks;
#[doc(hidden)]
pub mod tokens;
mod traffic;
mod uploads;
mod window_limiter;

pub use cli::main;
