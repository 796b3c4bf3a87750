//! The reasons that only this crate gives.

policy::declare_reasons! {
    /// A `waf` policy has found attacks in the request.
    /// Next: `gwctl waf explain ID` shows the findings. If the request is harmless, add an
    /// exception. See docs/recipes/firewall.md#fix-false-positives.
    /// Teams: If the policy is the platform's, send the platform the request's id. For your own
    /// policy, `gwctl waf explain ID` shows the findings, and suggests exceptions.
    ATTACK_FOUND "attack_found" "denied" Client,
    /// A `waf` policy can't inspect the body, because applications may read it in different ways.
    /// Next: Correct the client. The response names the error.
    REQUEST_UNCLEAR "request_unclear" "invalid" Client,
    /// A `waf` policy with `responses: true` has found a leak in the response, such as an error
    /// message of a database.
    /// Next: `gwctl waf explain ID` shows it. Repair the target, or add an exception. See
    /// docs/recipes/firewall.md#fix-false-positives.
    /// Teams: Repair the target. If the policy is the platform's, ask the platform for the finding.
    /// For your own policy, `gwctl waf explain ID` shows it.
    LEAK_FOUND "leak_found" "bad_gateway" Server,
}
