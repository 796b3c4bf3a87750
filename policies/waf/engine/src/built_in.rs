//! The built-in rules, which need no rule set.

/// A rule that works without a rule set. It has the same id and tag as in the OWASP Core Rule Set
/// (CRS) or ModSecurity, so that exceptions remain valid when a rule set is added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    /// The rule id, for exceptions.
    pub id: u32,
    /// The rule tag, for exceptions.
    pub tag: &'static str,
    /// The message of its findings.
    pub message: &'static str,
}

/// Finds SQL injection.
pub(crate) const SQL: Rule = Rule {
    id: 942_100,
    tag: "attack-sqli",
    message: "SQL injection",
};

/// Finds cross-site scripting.
pub(crate) const SCRIPT: Rule = Rule {
    id: 941_100,
    tag: "attack-xss",
    message: "Cross-site scripting",
};

/// Finds ambiguous requests, which applications may parse differently.
pub(crate) const UNCLEAR: Rule = Rule {
    id: 200_002,
    tag: "attack-protocol",
    message: "Applications may read the request in different ways",
};

/// The rule in findings about requests that are too large or too slow to be inspected. It has no
/// exceptions.
pub const TOO_LARGE_RULE: u32 = 200_008;

/// All rules that work without a rule set.
pub const RULES: [Rule; 3] = [SQL, SCRIPT, UNCLEAR];

/// The variables that these rules inspect. `REQUEST_BODY` and `REQUEST_LINE` are for ambiguous
/// bodies and heads.
pub(crate) const VARIABLES: [&str; 15] = [
    "REQUEST_FILENAME",
    "REQUEST_HEADERS",
    "REQUEST_COOKIES",
    "REQUEST_COOKIES_NAMES",
    "ARGS",
    "ARGS_NAMES",
    "ARGS_GET",
    "ARGS_GET_NAMES",
    "ARGS_POST",
    "ARGS_POST_NAMES",
    "FILES",
    "XML:/*",
    "XML://@*",
    "REQUEST_BODY",
    "REQUEST_LINE",
];
