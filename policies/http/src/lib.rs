//! The policies for HTTP itself, such as CORS, compression and error pages.

#![warn(clippy::too_many_lines)]

mod compress;
mod cors;
mod error_pages;
mod fault;
mod grpc_web;
mod ip;
mod reasons;
mod regex_time;
mod request_id;

use policy::Catalog;

/// Adds the policy types of this crate to a catalog.
pub fn register(catalog: Catalog) -> Catalog {
    policy::Reason::add(reasons::ALL);
    catalog
        .with::<cors::Cors>()
        .with::<request_id::RequestId>()
        .with::<grpc_web::GrpcWeb>()
        .with::<compress::Compress>()
        .with::<error_pages::ErrorPages>()
        .with::<ip::Ip>()
        .with::<fault::FaultInjection>()
}

#[cfg(test)]
static KIT: testkit::Kit = testkit::Kit::new(register);
