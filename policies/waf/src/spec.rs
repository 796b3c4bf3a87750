//! The config of the policy.

use base::regex::{Extent, RegexCost, RegexError, steps_per_byte};
use model::Name;
use policy::{Review, Violations};
use schemars::JsonSchema;
use serde::Deserialize;
use waf_engine::{CRITICAL, rules::Exception};

use crate::{firewall::Exceptions, programs::PARANOIA_MAX};

/// The largest `threshold`. The engine stops after 100 findings, so a higher score could be missed.
const THRESHOLD_MAX: u32 = 100 * CRITICAL;
/// The steps for each byte of a name that the regexes of all exceptions may take together.
const REGEX_STEPS_MAX: usize = 16;

/// Refuses requests that carry attacks, such as SQL injection and cross-site scripting.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// The name of a rule set, such as the OWASP Core Rule Set. The
    /// default is built-in rules for SQL injection and cross-site scripting.
    pub(super) rules: Option<Name>,
    /// The highest level of the rules that are used. Higher levels find more, also in harmless
    /// requests. The default is `1`.
    #[schemars(range(min = 1, max = PARANOIA_MAX))]
    pub(super) paranoia: Option<u8>,
    /// Also look for leaks in responses, with the rules of the rule set. Responses with text are
    /// then held back until they are complete.
    #[serde(default)]
    pub(super) responses: bool,
    /// The score from which requests are refused. A critical finding has 5.
    #[serde(default = "threshold_default")]
    #[schemars(range(min = 1, max = THRESHOLD_MAX))]
    pub(super) threshold: u32,
    /// Values that look like attacks but are harmless.
    #[serde(default)]
    #[schemars(length(max = 1_000))]
    except: Vec<ExceptionSpec>,
    /// The maximum size of an inspected body. Uploaded files don't count. Rules have about 25 ms
    /// for each 256 KiB of it, and 12.5 ms more for each further level of `paranoia`.
    #[serde(with = "model::size::Text", default = "max_default")]
    #[schemars(extend("x-maximum" = "16MiB"))]
    pub(super) max: u64,
    /// The additional size that the files of a multipart body may have. They are buffered, so that
    /// the fields after them are inspected.
    #[serde(with = "model::size::Text", default = "max_files_default")]
    #[schemars(extend("x-maximum" = "1GiB"))]
    pub(super) max_files: u64,
    /// What to do with a request whose body is larger: `refuse` it with 413, or let it `pass` if
    /// its beginning is harmless. The default is `refuse`.
    #[serde(default)]
    larger: Larger,
}

/// Keeps rules from looking at a value, or at the whole request.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct ExceptionSpec {
    /// The ids of the rules.
    rules: Option<Vec<u32>>,
    /// A tag of the rules, instead of their ids.
    #[schemars(extend("x-text" = "plain"))]
    tag: Option<String>,
    /// The value, as in ModSecurity: `ARGS:comment`, or `REQUEST_COOKIES:/^pref_/` with a pattern
    /// for its name. Without it, the rules ignore the request.
    #[schemars(extend("x-text" = "plain"))]
    target: Option<String>,
}

impl ExceptionSpec {
    /// Compiles the exception. A rule set may lack some of the rules, since its next release can
    /// have others.
    fn compile(&self, has_rule_set: bool) -> Result<Exception, String> {
        let exception = match (&self.rules, &self.tag) {
            (Some(rules), None) if !rules.is_empty() => {
                Exception::for_rules(rules, self.target.as_deref())
            }
            (None, Some(tag)) => Exception::for_tag(tag, self.target.as_deref()),
            _ => return Err("needs either rules or a tag".to_owned()),
        };
        let exception = exception.map_err(|error| error.message)?;
        if !has_rule_set {
            exception
                .check_built_in()
                .map_err(|error| error.to_string())?;
        }
        Ok(exception)
    }

    /// Returns the pattern of a target such as `ARGS:/^a/`.
    fn regex(&self) -> Option<&str> {
        let (_, selector) = self.target.as_deref()?.split_once(':')?;
        let selector = selector.trim_matches('\'');
        selector.strip_prefix('/')?.strip_suffix('/')
    }
}

/// What to do with a request whose body is too large to be inspected.
#[derive(Deserialize, JsonSchema, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum Larger {
    /// The client gets 413.
    #[default]
    Refuse,
    /// Only the beginning of the body is inspected.
    Pass,
}

/// Returns the steps that a regex, which ignores case, can take for each byte of a name.
fn count_steps(regex: &str) -> Result<usize, RegexError> {
    let estimate = steps_per_byte(&base::regex::parse(regex)?, Extent::Part);
    // With the flag, the regex can be nested too deeply.
    let cost = RegexCost::measure(&format!("(?i){regex}"), Extent::Part);
    Ok(cost.map_or(estimate, |cost| cost.steps_per_byte))
}

fn threshold_default() -> u32 {
    CRITICAL
}

fn max_default() -> u64 {
    256 * 1024
}

fn max_files_default() -> u64 {
    50 * 1024 * 1024
}

impl Spec {
    /// Checks the fields, and returns the exceptions.
    pub(super) fn check(&self, violations: &mut Violations) -> Exceptions {
        if self.rules.is_none() {
            let message = "needs `rules`: the name of a rule set, such as the OWASP Core Rule Set";
            if self.paranoia.is_some() {
                violations.add("paranoia", message.to_owned());
            }
            if self.responses {
                violations.add("responses", message.to_owned());
            }
        }

        let mut exceptions = Vec::new();
        for (index, spec) in self.except.iter().enumerate() {
            match spec.compile(self.rules.is_some()) {
                Ok(exception) => exceptions.push(exception),
                Err(message) => violations.add(format!("except[{index}]"), message),
            }
        }
        Exceptions::new(exceptions)
    }

    /// Refuses slow regexes. A name can fill a whole body, and its search does not yield.
    pub(super) fn review(&self, review: &mut Review) {
        let mut steps = 0;
        for (index, spec) in self.except.iter().enumerate() {
            let Some(regex) = spec.regex() else { continue };
            let message = match count_steps(regex) {
                Ok(more) if more <= REGEX_STEPS_MAX - steps => {
                    steps += more;
                    continue;
                }
                Ok(_) => "can take too long on a long name: write + instead of a count".to_owned(),
                // `check` reports this.
                Err(_) if spec.compile(true).is_err() => return,
                Err(error) => error.to_string(),
            };
            review.refuse(format!("except[{index}].target"), message);
            return;
        }
    }

    pub(super) fn passes_larger(&self) -> bool {
        self.larger == Larger::Pass
    }
}
