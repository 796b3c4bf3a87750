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
}
