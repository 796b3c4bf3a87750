//! A `gwnode` with the standard policy types and `webhook-signature`.

use webhook_policy::WebhookSignature;

/// The allocator of the standard `gwnode`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    node::main(policies_standard::standard().with::<WebhookSignature>())
}
