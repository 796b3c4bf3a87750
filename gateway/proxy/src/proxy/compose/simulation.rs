//! Random compositions with random responses, delays and failures, compared with an oracle that
//! runs one step after the other.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use base::clock::Timestamp;
use bytes::Bytes;
use gateway_core::{
    message::{pattern::PathPattern, reason::Reason},
    support::{memory::Memory, timer::CoarseInstant, violations::Violations},
};
use gateway_routes::compose::Composition;
use http::{HeaderMap, Method, Response};
use model::Route;
use policy::facts::{Params, RequestView};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::{
    call::Call,
    facts::ClientRequest,
    failure::{Cause, StepFailure},
    run::{Received, Targets, run},
};

/// The pseudo status of a request that gets no response in time.
const TIMED_OUT: u16 = 0;

/// A random step. It depends only on earlier steps in the list, but names sort in a different
/// order.
#[derive(Debug, Clone)]
struct RandomStep {
    /// The random part of the name.
    sort_key: u16,
    /// A bit for each earlier step whose value the request contains.
    needs: u32,
    optional: bool,
    writes: bool,
    /// Selects the status of the simulated response.
    status_roll: u8,
    /// How often the task is woken before the response arrives.
    delay: u8,
}

impl RandomStep {
    fn name(&self, index: usize) -> String {
        format!("s{}_{index}", self.sort_key)
    }

    /// Returns the earlier steps whose values the request contains. `index` is this step's own.
    fn referenced_steps(&self, index: usize) -> impl Iterator<Item = usize> {
        (0..index).filter(move |other| (self.needs & (1_u32 << *other)) != 0)
    }

    /// Returns the status of the response. About one request in eight fails.
    fn status(&self) -> u16 {
        match self.status_roll {
            0..=12 => 404,
            13..=24 => 500,
            25..=32 => TIMED_OUT,
            _ => 200,
        }
    }
}

fn random_steps() -> impl Strategy<Value = Vec<RandomStep>> {
    let step = (
        any::<u16>(),
        any::<u32>(),
        any::<u32>(),
        any::<bool>(),
        0..4_u8,
        any::<u8>(),
        0..20_u8,
    );
    let step = step.prop_map(
        |(sort_key, bits, mask, optional, write_roll, status_roll, delay)| RandomStep {
            sort_key,
            // Each bit is set with a probability of 1/4.
            needs: bits & mask,
            optional,
            writes: write_roll == 0,
            status_roll,
            delay,
        },
    );
    proptest::collection::vec(step, 1..12)
}

/// The steps that the step at this index names, and the last writing step before it if it writes.
fn needs(steps: &[RandomStep], index: usize) -> BTreeSet<usize> {
    let named = steps[index].referenced_steps(index);
    let write_before = (0..index)
        .rev()
        .find(|other| steps[index].writes && steps[*other].writes);
    named.chain(write_before).collect()
}

fn config(steps: &[RandomStep]) -> Route {
    let spec = |(index, step): (usize, &RandomStep)| {
        let named = step
            .referenced_steps(index)
            .map(|other| steps[other].name(other));
        let query: BTreeMap<_, _> = named
            .map(|name| (name.clone(), format!("{{{name}}}")))
            .collect();
        let after: Vec<_> = needs(steps, index)
            .into_iter()
            .map(|other| steps[other].name(other))
            .collect();
        let method = if step.writes { "POST" } else { "GET" };
        let path = format!("/{index}");
        let optional = step.optional;
        let spec = json!({
            "upstream": "u",
            "path": path,
            "method": method,
            "query": query,
            "after": after,
            "optional": optional,
        });
        (step.name(index), spec)
    };
    let steps: serde_json::Map<_, _> = steps.iter().enumerate().map(spec).collect();
    serde_json::from_value(json!({"compose": {"steps": steps}})).unwrap()
}

/// The response to a request: its value depends on everything that was sent.
fn answer(steps: &[RandomStep], target: &str) -> (u16, Value) {
    let index: usize = target[1..].split('?').next().unwrap().parse().unwrap();
    let checksum = target.bytes().fold(7_u32, |checksum, byte| {
        checksum.wrapping_mul(31).wrapping_add(byte.into())
    });
    (steps[index].status(), checksum.into())
}

/// Answers requests after a random delay, and records them.
struct Simulated<'s> {
    steps: &'s [RandomStep],
    requests: RefCell<BTreeSet<String>>,
    /// The number of writing requests in progress.
    writing: RefCell<usize>,
    memory: Arc<Memory>,
}

/// A future that stays pending for this many polls.
struct Delay(u8);

impl Future for Delay {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.0 == 0 {
            return Poll::Ready(());
        }
        self.0 -= 1;
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Targets for Simulated<'_> {
    async fn send(&self, _: usize, call: Call, _: Option<CoarseInstant>) -> Received {
        let target = call.target.to_string();
        let index: usize = call.target.path()[1..].parse().unwrap();
        let is_new = self.requests.borrow_mut().insert(target.clone());
        assert!(is_new, "{target} was sent twice");

        let writes = usize::from(self.steps[index].writes);
        *self.writing.borrow_mut() += writes;
        assert!(
            *self.writing.borrow() <= 1,
            "two steps write at the same time"
        );

        Delay(self.steps[index].delay).await;
        *self.writing.borrow_mut() -= writes;
        let (status, value) = answer(self.steps, &target);
        let response = match status {
            TIMED_OUT => Err(Cause::Gateway(Reason::ResponseTimeout).into()),
            status => Ok(Response::builder()
                .status(status)
                .body(Bytes::from(value.to_string()))
                .unwrap()),
        };
        Received {
            response,
            retries: 0,
        }
    }

    fn reserve(&self, _: usize) -> Result<(), StepFailure> {
        Ok(())
    }

    fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }

    fn count_decoded(&self, _: usize) -> Result<(), StepFailure> {
        Ok(())
    }
}

/// The expected outcome of a composition.
struct Expected {
    requests: BTreeSet<String>,
    values: BTreeMap<String, Value>,
    /// The required steps that fail.
    failures: BTreeSet<String>,
}

/// Returns the path and query that a step must send, given the values of the finished steps.
fn expected_target(steps: &[RandomStep], index: usize, values: &BTreeMap<usize, Value>) -> String {
    // The parameters are sorted by the names of the steps, as in the config.
    let parameters: BTreeMap<_, _> = steps[index]
        .referenced_steps(index)
        .map(|other| (steps[other].name(other), &values[&other]))
        .collect();
    let pairs: Vec<_> = parameters
        .iter()
        .filter(|(_, value)| !value.is_null())
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    if pairs.is_empty() {
        format!("/{index}")
    } else {
        format!("/{index}?{}", pairs.join("&"))
    }
}

/// Runs one step after the other. A writing step waits for all required steps that can run without
/// it.
fn oracle(steps: &[RandomStep]) -> Expected {
    let mut requests = BTreeSet::new();
    let mut failures = BTreeSet::new();
    let mut values: BTreeMap<usize, Value> = BTreeMap::new();
    loop {
        let can_run = |index: &usize| {
            !values.contains_key(index)
                && !failures.contains(&steps[*index].name(*index))
                && needs(steps, *index)
                    .iter()
                    .all(|needed| values.contains_key(needed))
        };
        let ready: Vec<usize> = (0..steps.len()).filter(can_run).collect();

        // Reading steps go first, so a writing step only runs if none of them is left.
        let Some(index) = ready
            .iter()
            .copied()
            .min_by_key(|index| (steps[*index].writes, *index))
        else {
            break;
        };
        if steps[index].writes && !failures.is_empty() {
            break;
        }

        let target = expected_target(steps, index, &values);
        let (status, value) = answer(steps, &target);
        requests.insert(target);
        if status == 200 {
            values.insert(index, value);
        } else if steps[index].optional {
            values.insert(index, Value::Null);
        } else {
            failures.insert(steps[index].name(index));
        }
    }

    let values = values
        .into_iter()
        .map(|(index, value)| (steps[index].name(index), value))
        .collect();
    Expected {
        requests,
        values,
        failures,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn the_response_does_not_depend_on_delays(steps in random_steps()) {
        let route = config(&steps);
        let mut violations = Violations::default();
        let spec = route.compose.as_ref().unwrap();
        let kinds = gateway_routes::route::PolicyKinds {
            catalog: &Default::default(),
            config: &Default::default(),
        };
        let composition = Composition::compile(spec, &route, "compose", &kinds, &mut violations);
        let composition = composition.unwrap_or_else(|| panic!("{:?}", violations.into_vec()));
        let view = RequestView {
            method: &Method::GET,
            scheme: "http",
            host: "a",
            path: "/",
            query: None,
            headers: &HeaderMap::new(),
            secrets: policy::message::AddedSecrets::NONE,
            params: Params::Pattern(&PathPattern::ANY),
            address: None,
            id: None,
            caller: None,
            labels: policy::directory::LabelSource::None,
            now: Timestamp::EPOCH,
        };
        let request = ClientRequest { view, body: None };
        let targets = Simulated {
            steps: &steps,
            requests: RefCell::default(),
            writing: RefCell::default(),
            memory: Memory::new(1 << 20),
        };

        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let composed = runtime.block_on(run(&composition, &request, &targets, None));
        let want = oracle(&steps);
        let sent = targets.requests.borrow();
        match composed.response {
            Ok(response) => {
                prop_assert_eq!(&want.failures, &BTreeSet::new());
                prop_assert_eq!(&*sent, &want.requests);
                let body: BTreeMap<String, Value> =
                    serde_json::from_slice(response.body()).unwrap();
                prop_assert_eq!(body, want.values);
                let is_incomplete = steps
                    .iter()
                    .any(|step| step.optional && !matches!(step.status(), 200 | 404));
                prop_assert_eq!(
                    response.headers().contains_key("incomplete-parts"),
                    is_incomplete
                );
            }
            Err(failed) => {
                let name = &*composition.steps[failed.step.unwrap()].name;
                prop_assert!(want.failures.contains(name), "{} has failed", name);
                prop_assert!(
                    sent.is_subset(&want.requests),
                    "{:?} {:?}",
                    sent,
                    want.requests
                );
            }
        }
    }
}
