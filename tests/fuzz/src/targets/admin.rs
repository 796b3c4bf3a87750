//! The JSON of the admin API: every body must round-trip, each object must have one canonical
//! stored form, and every request must be explainable.

use std::{fmt::Debug, sync::OnceLock};

use gateway_proxy::{CompiledConfig, path::normalise};
use model::{
    Config, Kind, Violation, api, cluster,
    document::{self, Document},
    duration,
};
use serde::{Serialize, de::DeserializeOwned};

/// A config with all kinds of matches.
const CONFIG: &str = include_str!("../../corpus/document/every-match.yaml");

pub(super) fn fuzz(data: &[u8]) {
    if let Ok(text) = std::str::from_utf8(data)
        && let Ok(length) = duration::parse(text)
    {
        assert_eq!(
            duration::parse(&duration::format(length)),
            Ok(length),
            "{text:?}"
        );
    }

    let Ok(value) = serde_json::from_slice(data) else {
        return;
    };
    for kind in Kind::ALL {
        if let Ok(doc) = document::read_object(kind, "", &value) {
            let read = serde_json::from_slice(&doc).expect("stored objects are JSON");
            assert_eq!(
                document::read_object(kind, "", &read),
                Ok(doc),
                "a {kind} is not stored in one form"
            );
        }
    }

    check_bodies(data);
    if let Ok(request) = serde_json::from_slice(data) {
        explain(&request);
    }
}

/// Checks that the data round-trips as each of these types.
macro_rules! check_round_trip {
    ($data:expr; $($body:ty),* $(,)?) => { $(check_round_trip::<$body>($data);)* };
}

fn check_bodies(data: &[u8]) {
    check_round_trip!(data;
        api::Object, api::Objects, api::ApplyRequest, api::WriteResult, api::Step, api::KeyRequest,
        api::NewKey, api::ExplainRequest, api::Explanation, api::InitRequest, api::NewCluster,
        api::JoinRequest, api::JoinResult, api::JoinTokenRequest, api::NewJoinToken,
        api::AdminTokenRequest, api::NewAdminToken, api::TokenInfo, api::TransferRequest,
        api::ClusterStatus, api::MemberStatus, api::Problem, Violation, model::Upstream,
        model::Policy, model::Group, model::Consumer, model::Route, model::Key, cluster::Founding,
        cluster::ClusterMember, api::LoginRequest, api::Registration, api::RegisterResult,
        api::DeregisterResult,
    );
}

fn check_round_trip<T: DeserializeOwned + Serialize + PartialEq + Debug>(data: &[u8]) {
    let Ok(body) = serde_json::from_slice::<T>(data) else {
        return;
    };
    let written = serde_json::to_string(&body).expect("a parsed body can be written");
    let read: T =
        serde_json::from_str(&written).unwrap_or_else(|error| panic!("{error}: {written}"));
    assert_eq!(read, body, "{written}");
}

fn explain(request: &api::ExplainRequest) {
    static COMPILED: OnceLock<CompiledConfig> = OnceLock::new();
    let compiled = COMPILED.get_or_init(|| {
        let document = Document::read(CONFIG).expect("the config can be read");
        let mut config = Config::default();
        config.apply(&document.change(&config));
        CompiledConfig::new(policies_standard::standard())
            .install(&config)
            .expect("the config compiles")
    });
    let explanation = compiled.explain(request);
    assert_eq!(explanation.revision, compiled.revision());

    if explanation.refused.is_some() {
        return assert!(
            explanation.route.is_none() && explanation.candidates.is_empty(),
            "refused and routed: {explanation:?}"
        );
    }
    assert_eq!(
        normalise(&explanation.path).as_deref(),
        Ok(&*explanation.path),
        "the path is not normalised"
    );

    let is_match = |candidate: &&api::Candidate| candidate.failed.is_none();
    let winner = explanation
        .candidates
        .iter()
        .find(is_match)
        .map(|candidate| &candidate.route);
    assert_eq!(
        winner,
        explanation.route.as_ref(),
        "the router and the explanation differ: {explanation:?}"
    );
}
