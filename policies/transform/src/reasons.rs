//! The reasons that only this crate gives.

policy::declare_reasons! {
    /// The schema of a `validate` policy lacks the path, has it without this method, or has left
    /// the operation out.
    /// Next: Add it to the OpenAPI document, and store that with `gwctl schema set`. If a path
    /// comes before all paths of the document, set `base`.
    OPERATION_UNKNOWN "operation_unknown" "not_found" Client,
    /// The schema of a `validate` policy does not allow the request.
    /// Next: Correct the client or the schema. The response names the locations in `errors`.
    CONTRACT_BROKEN "contract_broken" "invalid" Client,
    /// The schema of a `validate` policy with `responses: true` does not allow the target's
    /// response.
    /// Next: Correct the target or the schema. The node's log at the level `debug` names the
    /// location.
    /// Teams: Compare the schema with the response of the target, and correct one of them.
    CONTRACT_BROKEN_BY_TARGET "contract_broken_by_target" "bad_gateway" Server,
    /// A `transform` policy removes members, and the target has sent a page, events or other text
    /// that is not JSON, and that could show these members.
    /// Next: If such responses never show the members, set `response.other: pass` in the policy.
    /// Otherwise let the target send JSON, or serve the pages by a route without the policy.
    RESPONSE_NOT_JSON "response_not_json" "transform_failed" Server,
}
