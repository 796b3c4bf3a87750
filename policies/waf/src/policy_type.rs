//! The policy type `waf`, as the gateway sees it.

use std::sync::Arc;

use model::{Config, Kind, Name, files::ReadError, policy::Reference};
use policy::{
    BuildContext, BuildResult, Error, Explain, LogField, PolicyType, Review, Shadow, Stage,
    StartContext, StateMap, Violations,
    admin::Endpoint,
    cluster::{Cluster, ControlPlane},
};

use crate::{
    admin,
    firewall::{Engine, Waf},
    inspect::{RULE, SCORE},
    log::AttackLog,
    programs::{self, RuleSetOptions},
    spec::Spec,
};

/// The lowest paranoia level, which has the fewest false positives.
const DEFAULT_PARANOIA: u8 = 1;

impl PolicyType for Waf {
    const NAME: &'static str = "waf";
    const EXAMPLE: &'static str = "{shadow: true}";
    const STAGE: Stage = Stage::Inspect;
    const IS_FOR_TEAMS: bool = true;
    const SHADOW: Shadow = Shadow::Required;
    const OVERRIDABLE: &'static [&'static str] = &["shadow", "threshold"];
    const LOG_FIELDS: &'static [LogField] = &[RULE, SCORE];
    const EXPLAIN: Explain = Explain::Run;
    type Spec = Spec;

    fn review(spec: &Spec, review: &mut Review) {
        spec.review(review);
    }

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let exceptions = spec.check(&mut violations);
        if !violations.is_empty() {
            return Err(violations.into_vec());
        }

        let engine = match &spec.rules {
            None => Engine::BuiltIn,
            Some(rules) => {
                // A missing rule set is reported elsewhere.
                let Some(config) = context.config else {
                    return Err(Vec::new());
                };
                let Some(set) = config.rule_sets.get(rules) else {
                    return Err(Vec::new());
                };

                let options = RuleSetOptions {
                    paranoia: spec.paranoia.unwrap_or(DEFAULT_PARANOIA),
                    has_responses: spec.responses,
                };
                match programs::get_or_compile(config, rules, &set.spec, options) {
                    Ok(program) => Engine::Rules(program),
                    Err(errors) => {
                        for error in errors {
                            violations.add("rules", format!("{rules}: {error}"));
                        }
                        return Err(violations.into_vec());
                    }
                }
            }
        };

        Ok(Arc::new(Waf {
            name: context.name.clone(),
            engine,
            is_shadow: context.is_shadow,
            threshold: spec.threshold,
            exceptions,
            bytes_max: usize::try_from(spec.max).unwrap_or(usize::MAX),
            file_bytes_max: usize::try_from(spec.max_files).unwrap_or(usize::MAX),
            passes_larger: spec.passes_larger(),
            inspects_responses: spec.responses,
            stats: context.stats.clone(),
            attacks: context.state(),
        }))
    }

    fn check_object(kind: Kind, name: &Name, config: &Config, violations: &mut Violations) {
        if kind != Kind::RuleSet {
            return;
        }
        let Some(set) = config.rule_sets.get(name) else {
            return;
        };

        let errors = match config.read_texts(name, &set.spec) {
            Ok(texts) => programs::check(texts).err().unwrap_or_default(),
            // The model reports a missing or unknown digest.
            Err(ReadError::Unknown) => Vec::new(),
            Err(error) => vec![error.to_string()],
        };
        for error in errors {
            violations.add(format!("rule_sets.{name}"), error);
        }
    }

    fn start(node: &mut StartContext<'_>) -> Result<(), Error> {
        let attacks = Arc::<AttackLog>::default();
        node.state.insert(attacks.clone());
        Ok(attacks.register_metrics(node.registry)?)
    }

    fn connect(state: &StateMap, _: &Arc<dyn Cluster>, control: &mut ControlPlane) {
        admin::add_responders(&mut control.responders, &state.get().unwrap_or_default());
    }

    fn endpoints() -> Vec<Endpoint> {
        admin::endpoints()
    }

    fn references(spec: &Spec) -> Vec<Reference> {
        spec.rules
            .iter()
            .map(|rules| Reference::new("rules", Kind::RuleSet, rules))
            .collect()
    }
}
