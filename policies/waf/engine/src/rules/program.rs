//! Compiles a rule set for one paranoia level.
//!
//! 1. Rules that don't depend on the request are evaluated and dropped (see `constants`).
//! 2. Each remaining rule becomes a `Step`. Its *links* are the `SecRule`s of its chain. Their
//!    regexes are compiled, and `skipAfter` becomes a jump to another step.
//! 3. The first link of each step gets a prefilter condition, if possible.

use std::{
    ops::Range,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use memchr::memmem;

use super::{
    budget::Budget,
    condition::Condition,
    constants::Constants,
    effect::Effect,
    error::RuleError,
    filter::{CONDITIONS_MAX, Filter},
    names::{Names, TxId},
    operator::{Operator, parse_integer},
    readers::Readers,
    rule::{Decision, Link, Phase, Rule},
    rule_set::{Item, RuleSet},
    search::{Detail, NFA_BYTES_MAX, Regex},
    target::{RuleTarget, Source},
};

/// The rule of the OWASP Core Rule Set (CRS) that restricts request methods.
const ALLOWED_METHODS_RULE: u32 = 911_100;
/// The rule of CRS that restricts media types.
const ALLOWED_MEDIA_TYPES_RULE: u32 = 920_420;
/// The variable with the score at which CRS denies a request.
const THRESHOLD_VARIABLE: &str = "inbound_anomaly_score_threshold";
/// The variable with the score at which CRS denies a response.
const RESPONSE_THRESHOLD_VARIABLE: &str = "outbound_anomaly_score_threshold";
/// The variables with the paranoia level: two of CRS 4, and their former names in CRS 3.
const PARANOIA_VARIABLES: [&str; 4] = [
    "blocking_paranoia_level",
    "detection_paranoia_level",
    "paranoia_level",
    "executing_paranoia_level",
];

/// The id of the next program. Ids start at 1, because an unused `Scratch` has the id 0.
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// How a rule set is used.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The paranoia level, from 1 to 4. Higher levels have more rules.
    pub paranoia: u8,
    /// Rules for later phases are left out.
    pub last_phase: Phase,
    /// Rules that the gateway replaces: it allows the methods that a route matches, and all media
    /// types.
    pub ignored_rules: Vec<u32>,
    /// TX variables that override the defaults of the rule set.
    pub variables: Vec<(String, String)>,
    /// Leaves out rules that are not supported, instead of refusing the rule set.
    pub skips_unsupported: bool,
}

impl Settings {
    /// Returns the settings for inspecting requests at a paranoia level.
    pub fn new(paranoia: u8) -> Self {
        Self {
            paranoia,
            last_phase: Phase::Body,
            ignored_rules: vec![ALLOWED_METHODS_RULE, ALLOWED_MEDIA_TYPES_RULE],
            variables: vec![("early_blocking".to_owned(), "1".to_owned())],
            skips_unsupported: false,
        }
    }

    /// Returns the variables that rules can't change. The threshold has no value, since each
    /// inspection sets its own.
    fn pinned_variables(&self) -> Vec<(String, Option<String>)> {
        let mut pinned = Vec::new();
        for name in PARANOIA_VARIABLES {
            pinned.push((name.to_owned(), Some(self.paranoia.to_string())));
        }
        pinned.push((THRESHOLD_VARIABLE.to_owned(), None));
        for (name, value) in &self.variables {
            pinned.push((name.clone(), Some(value.clone())));
        }
        pinned
    }
}

/// Rules that are ready to run.
#[derive(Debug)]
pub struct Program {
    /// An id that is unique within the process.
    pub(super) id: u64,
    /// In the order in which they run: by phase, and then as in the files.
    pub(super) steps: Vec<Step>,
    /// For each phase, its range of `steps`.
    phases: [Range<usize>; Phase::ALL.len()],
    pub(super) paranoia: u8,
    pub(super) names: Names,
    /// The initial values of the TX variables.
    initial: Vec<Option<Vec<u8>>>,
    /// The TX variable with the score at which a request is denied.
    pub(super) threshold: Option<TxId>,
    /// The TX variables whose sum is the score.
    pub(super) scores: Vec<TxId>,
    pub(super) filter: Filter,
    /// For each value list, the prefilter conditions and transformations that apply.
    pub(super) readers: Vec<Readers>,
    skipped: Vec<RuleError>,
}

/// A rule, with its regexes.
#[derive(Debug)]
pub(super) struct Step {
    pub rule: Rule,
    /// The index of the first link's prefilter condition, if it has one.
    pub condition_index: Option<usize>,
    /// The regex of each link.
    pub regexes: Vec<Option<Regex>>,
    /// The step to go to after a match, for `skipAfter`.
    pub next: Option<usize>,
}

impl Program {
    /// Compiles the rules.
    ///
    /// # Errors
    ///
    /// All rules that are in use but not supported, unless [`Settings::skips_unsupported`] is set.
    pub fn compile(rules: &RuleSet, settings: &Settings) -> Result<Self, Vec<RuleError>> {
        let mut compiler = Compiler {
            constants: Constants::new(rules.names.clone(), &settings.pinned_variables()),
            steps: Vec::new(),
            errors: Vec::new(),
            skipped: Vec::new(),
            settings,
            regex_count: 0,
            shares_groups: rules
                .items
                .iter()
                .any(|item| matches!(item, Item::Rule(rule) if rule.reads_earlier_groups())),
        };

        let mut phases: [Range<usize>; Phase::ALL.len()] = Default::default();
        for (phase, steps) in Phase::ALL.into_iter().zip(&mut phases) {
            let start = compiler.steps.len();
            if phase <= settings.last_phase {
                compiler.add_phase(phase, rules);
            }
            *steps = start..compiler.steps.len();
        }
        compiler.finish(phases)
    }

    /// Returns the rules that were left out because they are not supported.
    pub fn skipped(&self) -> &[RuleError] {
        &self.skipped
    }

    /// Returns the score from which CRS refuses responses. `None` if the rule set has no such
    /// score.
    pub fn response_threshold(&self) -> Option<u32> {
        let id = self.names.find(RESPONSE_THRESHOLD_VARIABLE.as_bytes())?;
        let text = self.initial(id)?;
        u32::try_from(parse_integer(text)).ok()
    }

    /// Returns the initial value of a TX variable.
    pub(super) fn initial(&self, id: TxId) -> Option<&[u8]> {
        self.initial.get(id.index())?.as_deref()
    }

    /// Returns the indexes of the steps of a phase.
    pub(super) fn phase(&self, phase: Phase) -> Range<usize> {
        self.phases.get(phase as usize).cloned().unwrap_or_default()
    }
}

struct Compiler<'a> {
    constants: Constants,
    steps: Vec<Step>,
    /// Errors that fail the compilation.
    errors: Vec<RuleError>,
    /// Unsupported rules that were left out.
    skipped: Vec<RuleError>,
    settings: &'a Settings,
    /// The number of regexes so far.
    regex_count: usize,
    /// True if a rule reads the groups that another one has captured.
    shares_groups: bool,
}

/// A step that skips the rules up to a marker for some requests.
struct Jump<'a> {
    step: usize,
    marker: &'a str,
}

/// For which requests a rule matches.
enum Match {
    Never,
    Always,
    Sometimes,
}

impl Compiler<'_> {
    /// Adds the steps of one phase, and resolves their `skipAfter` actions.
    fn add_phase(&mut self, phase: Phase, rules: &RuleSet) {
        // While set, all rules up to this marker are skipped for every request.
        let mut skip_until: Option<&str> = None;
        // The jumps whose markers are still to come.
        let mut jumps: Vec<Jump<'_>> = Vec::new();
        for item in &rules.items {
            // A marker is compared with every pending jump. `finish` reports an exhausted budget.
            if self.constants.budget.spend(jumps.len()).is_err() {
                return;
            }
            match item {
                Item::Marker(marker) => {
                    let marker = marker.as_str();
                    if skip_until == Some(marker) {
                        skip_until = None;
                    }
                    for jump in jumps.extract_if(.., |jump| jump.marker == marker) {
                        self.resolve(&jump);
                    }
                }
                Item::Rule(rule) => {
                    let is_ignored = self.settings.ignored_rules.contains(&rule.id)
                        || self.constants.is_removed(rule);
                    if rule.phase != phase || skip_until.is_some() || is_ignored {
                        continue;
                    }
                    let skip_after = rule.skip_after.as_deref();
                    let is_never_skipped = jumps.is_empty();
                    match self.add_rule(rule, is_never_skipped) {
                        Match::Never => {}
                        Match::Always => skip_until = skip_after,
                        Match::Sometimes => {
                            if let Some(marker) = skip_after {
                                // `add_rule` has just added the step of this rule.
                                let step = self.steps.len() - 1;
                                jumps.push(Jump { step, marker });
                            }
                        }
                    }
                }
            }
        }

        // Without the marker, no further rule of the phase runs.
        for jump in &jumps {
            self.resolve(jump);
        }
    }

    /// Makes a jump lead to the next step that will be added.
    fn resolve(&mut self, jump: &Jump<'_>) {
        let next = self.steps.len();
        if let Some(step) = self.steps.get_mut(jump.step) {
            step.next = Some(next);
        }
    }

    /// Adds the part of a rule that depends on the request. `is_never_skipped` is false if some
    /// requests skip the rule.
    fn add_rule(&mut self, rule: &Rule, is_never_skipped: bool) -> Match {
        let mut rule = rule.clone();
        self.constants.exclude(&mut rule);
        let Some(links) = self.fold_chain(rule.links, is_never_skipped) else {
            return Match::Never;
        };
        rule.links = links;

        let is_always = is_never_skipped && rule.links.iter().all(Link::is_always);
        if is_always && rule.decision == Decision::Deny {
            let message = rule
                .message
                .constant()
                .map(String::from_utf8_lossy)
                .unwrap_or_default();
            let error = RuleError::new(format!("rule {} refuses each request: {message}", rule.id));
            self.errors.push(error.at(&rule.location));
            return Match::Never;
        }
        if is_always && rule.links.is_empty() {
            // The rule was folded away completely, so it needs no step.
            return Match::Always;
        }

        let is_added = self.add_step(rule);
        if !is_added {
            Match::Never
        } else if is_always {
            Match::Always
        } else {
            Match::Sometimes
        }
    }

    /// Returns the links that must run for each request, or `None` if the chain never matches and
    /// has no effects.
    fn fold_chain(&mut self, chain: Vec<Link>, is_never_skipped: bool) -> Option<Vec<Link>> {
        let reads_matches = chain
            .iter()
            .flat_map(|link| &link.targets)
            .any(|target| matches!(target.source, Source::Matched { .. }));

        let mut links: Vec<Link> = Vec::new();
        for mut link in chain {
            self.constants.fold(&mut link);
            let is_always_reached = links.iter().all(Link::is_always);
            match self.constants.evaluate(&link) {
                // The chain always fails here, and the earlier links have no effects to run.
                Some(false) if links.iter().all(|link| link.effects.is_empty()) => return None,
                // The link always matches and nothing reads its match, so only its effects remain.
                Some(true) if is_always_reached && !link.captures && !reads_matches => {
                    if is_never_skipped {
                        link.effects = self.apply_effects(link.effects);
                    } else {
                        self.forget_effects(&link.effects);
                    }
                    if !link.effects.is_empty() || link.unsupported.is_some() {
                        links.push(Link {
                            effects: link.effects,
                            unsupported: link.unsupported,
                            ..Link::default()
                        });
                    }
                }
                _ => {
                    self.forget_effects(&link.effects);
                    links.push(link);
                }
            }
        }
        Some(links)
    }

    /// Records effects that apply to every request. Returns the effects that must still run.
    fn apply_effects(&mut self, effects: Vec<Effect>) -> Vec<Effect> {
        let mut remaining = Vec::new();
        for effect in effects {
            let is_folded = self.constants.apply(&effect);
            if !is_folded {
                remaining.push(effect);
            }
        }
        remaining
    }

    /// Records effects that apply only to some requests.
    fn forget_effects(&mut self, effects: &[Effect]) {
        for effect in effects {
            self.constants.forget(effect);
        }
    }

    /// Adds a step, or records an error and returns `false`.
    fn add_step(&mut self, mut rule: Rule) -> bool {
        if let Some(error) = rule.links.iter().find_map(|link| link.unsupported.clone()) {
            let message = format!("rule {}: {}", rule.id, error.message);
            let error = RuleError {
                rule: Some(rule.id),
                message,
                ..error
            }
            .at(&rule.location);
            if self.settings.skips_unsupported {
                self.skipped.push(error);
            } else {
                self.errors.push(error);
            }
            return false;
        }

        // All links were folded away, but a step needs one to report its match.
        if rule.links.is_empty() {
            rule.links.push(Link::default());
        }

        // Most CRS rules capture groups only for ModSecurity's log.
        let needs_groups = self.shares_groups || rule.reads_groups();
        let mut regexes = Vec::with_capacity(rule.links.len());
        for link in &rule.links {
            match self.compile_regex(link, needs_groups) {
                Ok(regex) => regexes.push(regex),
                Err(error) => {
                    self.errors.push(error.at(&rule.location));
                    return false;
                }
            }
        }

        self.steps.push(Step {
            rule,
            condition_index: None,
            regexes,
            next: None,
        });
        true
    }

    /// Compiles the regex of a link, if it has one.
    fn compile_regex(
        &mut self,
        link: &Link,
        needs_groups: bool,
    ) -> Result<Option<Regex>, RuleError> {
        let Operator::Regex(pattern) = &link.operator else {
            return Ok(None);
        };
        let detail = if link.is_negated {
            Detail::Existence
        } else if link.captures && needs_groups {
            Detail::Groups
        } else {
            Detail::Range
        };
        let index = self.regex_count;
        self.regex_count += 1;

        let regex = Regex::new(&pattern.tree()?, detail, index);
        // A regex that exceeds the size limit is charged the maximum.
        let cost = regex.as_ref().map_or(NFA_BYTES_MAX, Regex::bytes);
        self.constants.budget.spend(cost)?;
        regex.map(Some)
    }

    /// Returns the prefilter conditions, and gives each step the index of its condition.
    fn assign_conditions(&mut self, budget: &Budget) -> Vec<Condition> {
        let mut conditions = Vec::new();
        for step in &mut self.steps {
            if conditions.len() == CONDITIONS_MAX {
                break;
            }
            let Some(link) = step.rule.links.first().filter(|link| can_prefilter(link)) else {
                continue;
            };
            let condition = Condition::from_operator(&link.operator, budget);
            if condition != Condition::Always {
                step.condition_index = Some(conditions.len());
                conditions.push(condition);
            }
        }
        conditions
    }

    /// Builds the prefilter, and returns the program or all recorded errors.
    fn finish(
        mut self,
        phases: [Range<usize>; Phase::ALL.len()],
    ) -> Result<Program, Vec<RuleError>> {
        if let Err(error) = self.constants.budget.check() {
            return Err(vec![error]);
        }

        let condition_budget = Budget::default();
        let conditions = self.assign_conditions(&condition_budget);
        let filtered_links = self
            .steps
            .iter()
            .filter_map(|step| Some((step.rule.links.first()?, step.condition_index?)));
        let readers =
            Readers::for_lists(filtered_links, &condition_budget).map_err(|error| vec![error])?;
        let filter =
            Filter::new(&conditions, &self.constants.budget).map_err(|error| vec![error])?;
        if !self.errors.is_empty() {
            return Err(self.errors);
        }

        let (names, initial) = self.constants.into_initial();
        Ok(Program {
            id: NEXT_ID.fetch_add(1, Relaxed),
            steps: self.steps,
            phases,
            paranoia: self.settings.paranoia,
            threshold: names.find(THRESHOLD_VARIABLE.as_bytes()),
            scores: names
                .all()
                .filter(|(_, name)| is_score(name))
                .map(|(id, _)| id)
                .collect(),
            names,
            initial,
            filter,
            readers,
            skipped: self.skipped,
        })
    }
}

/// True for `inbound_anomaly_score_pl1`, to which rules of CRS add their points.
fn is_score(name: &[u8]) -> bool {
    memmem::find(name, b"anomaly_score_pl").is_some()
}

/// True if the prefilter applies to this link. It can't apply to derived values, which are unknown
/// before the rules run.
fn can_prefilter(link: &Link) -> bool {
    let reads_request_values =
        |target: &RuleTarget| !target.is_count && matches!(target.source, Source::Request(_));
    !link.is_negated && !link.targets.is_empty() && link.targets.iter().all(reads_request_values)
}
