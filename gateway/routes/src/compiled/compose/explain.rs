//! Describes the steps of a composition for `gwctl route explain`.

use model::{Compose, TextOrSecret, api::ExplainedStep, cluster::Role, credential};

use super::{Composition, graph::StepSet};

impl Composition {
    /// Describes the composition in a few words.
    pub(crate) fn describe(&self) -> String {
        let requests = self
            .steps
            .iter()
            .map(|step| step.each.as_ref().map_or(1, |each| each.calls_max));
        format!(
            "compose {} steps, with up to {} requests",
            self.steps.len(),
            requests.sum::<usize>()
        )
    }

    /// Describes the steps, in an order in which they can run. `spec` is the config of this
    /// composition.
    pub(crate) fn explain(&self, spec: &Compose, role: Role) -> Vec<ExplainedStep> {
        let show = |text: &str, hide: fn(&str) -> String| {
            if role.may_see_values() {
                text.to_owned()
            } else {
                hide(text)
            }
        };

        let mut explained = Vec::with_capacity(self.steps.len());
        let mut done = StepSet::EMPTY;
        while let Some(index) = self.next_ready(done) {
            done.insert(index);
            let step = &self.steps[index];
            let Some(step_spec) = spec.steps.get(&*step.name) else {
                continue;
            };

            let path = show(&step_spec.path, credential::hide_in_path);
            let query = step_spec.query.iter();
            let query: Vec<String> = query
                .map(|(name, value)| match value {
                    TextOrSecret::Text(text) => {
                        format!("{name}={}", show(text, credential::hide_in_template))
                    }
                    TextOrSecret::Secret(text) => {
                        format!("{name}={}{{secret: {}}}", text.prefix, text.secret)
                    }
                })
                .collect();
            let separator = if query.is_empty() { "" } else { "?" };
            explained.push(ExplainedStep {
                name: step.name.to_string(),
                request: format!("{} {path}{separator}{}", step_spec.method, query.join("&")),
                upstream: step.upstream.clone(),
                waits_for: self.waits[index]
                    .iter()
                    .map(|index| self.steps[index].name.to_string())
                    .collect(),
                requests_max: step_spec.each.as_ref().map_or(1, |each| each.max_calls),
                optional: step.optional,
                writes: step.writes,
                policies: step.policies.to_vec(),
            });
        }
        explained
    }

    /// Returns the first step that can start after the steps in `done`.
    fn next_ready(&self, done: StepSet) -> Option<usize> {
        (0..self.steps.len())
            .find(|step| !done.contains(*step) && self.waits[*step].is_subset(done))
    }
}
