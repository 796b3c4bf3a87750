use base::clock::Timestamp;
use gateway_proxy::CompiledConfig;
use policy::{
    CompiledPolicy,
    host::{Compiler, HookQueue},
    support::RateLimits,
};
use testkit::{World, caller, config, run_under};

use super::*;
use crate::KIT;

struct Node {
    world: World,
    compiled: CompiledConfig,
}

impl Node {
    fn new() -> Self {
        let world = World {
            rates: Some(RateLimits::standalone()),
            ..World::default()
        };
        Self {
            world,
            compiled: KIT.compiled_config().install(&config(&[])).unwrap(),
        }
    }

    /// Runs the policy once. Returns the hooks that hold the request in flight.
    fn run(
        &self,
        policy: &CompiledPolicy,
        prepare: impl FnOnce(&mut Exchange<'_>),
    ) -> Result<HookQueue, Refusal> {
        let mut hooks = HookQueue::default();
        run_under(&self.world, &self.compiled, policy, prepare, |exchange| {
            std::mem::swap(exchange.hooks, &mut hooks);
        })?;
        Ok(hooks)
    }

    /// Starts this many requests, and returns the admitted ones.
    fn in_flight(&self, policy: &CompiledPolicy, times: u32) -> Vec<HookQueue> {
        (0..times)
            .filter_map(|_| self.run(policy, |_| ()).ok())
            .collect()
    }
}

#[test]
fn requests_in_flight_are_limited() {
    let node = Node::new();
    let built = KIT
        .policy(r#"{"type":"concurrency","by":"consumer","limit":4}"#)
        .unwrap();
    let mut held = node.in_flight(&built, 9);
    assert_eq!(held.len(), 4);

    let refusal = node.run(&built, |_| ()).unwrap_err();
    assert_eq!(
        (refusal.code, refusal.reason),
        (Code::Exhausted, reasons::TOO_MANY_IN_FLIGHT)
    );
    assert_eq!(refusal.headers[0].1, "1");
    assert_eq!(
        refusal.form.unwrap().members["violated-policies"],
        serde_json::json!(["p"])
    );

    // Another consumer has its own counter.
    let other = |exchange: &mut Exchange<'_>| exchange.caller = caller("other");
    assert!(node.run(&built, other).is_ok());
    held.truncate(1);
    assert_eq!(node.in_flight(&built, 9).len(), 3);

    let mut names = Vec::new();
    node.world.rates.unwrap().limiter().for_each_key(
        Timestamp::EPOCH,
        |_| true,
        |_, name| names.extend(name.cloned()),
    );
    assert!(
        names.iter().any(|name| &*name.by == "address 127.0.0.1"),
        "{names:?}"
    );
}

#[test]
fn shadow_mode_admits_all_requests() {
    let node = Node::new();
    let built = KIT
        .policy(r#"{"type":"concurrency","shadow":true,"scope":"node","limit":2}"#)
        .unwrap();
    assert_eq!(node.in_flight(&built, 5).len(), 5);
    assert_eq!(built.stats().sums(), [2, 0, 3]);
}

#[test]
fn the_adaptive_limit_grows_while_targets_stay_fast() {
    let node = Node::new();
    let built = KIT
        .policy(r#"{"type":"concurrency","adaptive":{"min":2,"max":50,"tolerance":2}}"#)
        .unwrap();
    let held = node.in_flight(&built, 5);
    assert_eq!(held.len(), 2);

    let refusal = node.run(&built, |_| ()).unwrap_err();
    assert_eq!(
        (refusal.code, refusal.reason),
        (Code::Unavailable, Reason::Overloaded)
    );

    drop(held);
    for round in 1..200 {
        let in_flight = node.in_flight(&built, 50);
        for hooks in &in_flight {
            hooks.responded(|| Timestamp::from_millis(round * 110));
        }
    }
    assert!(
        node.in_flight(&built, 100).len() > 20,
        "answers come as fast as ever"
    );

    // A change of the policy keeps the limit that was found.
    let narrower: model::Policy =
        serde_json::from_str(r#"{"type":"concurrency","adaptive":{"min":1,"max":30}}"#).unwrap();
    let compiler = Compiler {
        previous_stats: Some(built.stats()),
        ..KIT.compiler()
    };
    let changed = compiler.build(&Name::new("p").unwrap(), &narrower).unwrap();
    assert!((20..=30).contains(&node.in_flight(&changed, 100).len()));
}

#[test]
fn all_errors_are_reported_with_their_field() {
    let paths = |text: &str| -> Vec<String> {
        KIT.policy(text)
            .unwrap_err()
            .into_iter()
            .map(|violation| violation.path)
            .collect()
    };
    assert_eq!(paths(r#"{"type":"concurrency"}"#), ["policies.p"]);
    assert_eq!(
        paths(r#"{"type":"concurrency","limit":1,"adaptive":{}}"#),
        ["policies.p"]
    );
    assert_eq!(
        paths(r#"{"type":"concurrency","limit":0,"refusal":{"status":1}}"#),
        ["policies.p.limit", "policies.p.refusal.status"]
    );
    assert_eq!(
        paths(r#"{"type":"concurrency","limit":1,"by":["key","key"]}"#),
        ["policies.p.by"]
    );
    assert_eq!(
        paths(r#"{"type":"concurrency","by":"key","adaptive":{"min":2,"max":1}}"#),
        ["policies.p.by", "policies.p.adaptive.max"]
    );
    assert_eq!(
        paths(r#"{"type":"concurrency","scope":"cluster","on_partition":"deny","adaptive":{}}"#),
        ["policies.p.scope", "policies.p.on_partition"]
    );
    assert_eq!(
        paths(r#"{"type":"concurrency","limit":1,"scope":"node","on_partition":"deny"}"#),
        ["policies.p.on_partition"]
    );
    assert_eq!(
        paths(r#"{"type":"concurrency","adaptive":{"min":0,"max":4294967295,"tolerance":0.5}}"#),
        [
            "policies.p.adaptive.max",
            "policies.p.adaptive.min",
            "policies.p.adaptive.tolerance"
        ]
    );
}
