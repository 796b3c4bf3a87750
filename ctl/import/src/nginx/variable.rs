//! Follows variables to their sources and to their uses.

use super::{
    Http, Nginx, Scope, directives,
    syntax::{Directive, named},
    value,
};
use crate::{Effect, rule::Rule};

/// The directives that don't decide who answers a request.
const PASSIVE: &str = "add_header more_set_headers expires access_log log_not_found log_format";
/// The built-in variables that depend on the client's address.
const ADDRESS_VARIABLES: &str =
    "*remote_addr proxy_add_x_forwarded_for proxy_protocol_addr geoip_*";

/// True if the directive only changes response headers or logs.
pub(super) fn is_passive(directive: &Directive) -> bool {
    directives::is_listed(PASSIVE, &directive.name)
}

/// True if `text` may refer to a variable. The name includes the `$`.
fn mentions(text: &str, variable: &str) -> bool {
    text.contains('$')
        && text
            .replace("${", "$")
            .to_ascii_lowercase()
            .contains(&variable.to_ascii_lowercase())
}

/// Returns the names of the variables in `text`, and of all variables that they derive from. The
/// names are in lower case, without the `$`.
pub(super) fn find_sources(text: &str, http: &Http<'_>) -> Vec<String> {
    let mut names = Vec::new();
    add_names(text, &mut names);
    let mut cache = http.variable_sources.borrow_mut();
    let mut next = 0;
    while let Some(name) = names.get(next).cloned() {
        let sources = cache.entry(name).or_insert_with_key(|name| {
            let mut sources = Vec::new();
            add_sources(name, http.all, &mut sources);
            sources
        });
        for source in sources.iter() {
            if !names.contains(source) {
                names.push(source.clone());
            }
        }
        next += 1;
    }
    names
}

/// True if a variable in `text` derives from the client's address.
pub(super) fn depends_on_address(text: &str, http: &Http<'_>) -> bool {
    let sources = find_sources(text, http);
    sources.iter().any(|name| is_from_address(name, http))
}

/// True if nginx or a module computes this variable from the client's address.
fn is_from_address(name: &str, http: &Http<'_>) -> bool {
    let variable = format!("${name}");
    directives::is_listed(ADDRESS_VARIABLES, name)
        || named(http.settings, "geo").any(|geo| geo.has(&variable))
        || named(http.settings, "geoip2").any(|database| database.has_child(&variable))
}

/// Adds the variables from which any directive in `block` computes the variable `name`.
fn add_sources(name: &str, block: &[Directive], names: &mut Vec<String>) {
    for directive in block {
        let is_source = match directive.name.as_str() {
            // The condition decides whether the variable is set.
            "if" => {
                assigns(directive, name) || directive.block.iter().any(|child| assigns(child, name))
            }
            _ => assigns(directive, name),
        };
        if is_source {
            // The values of a `map` can have variables too.
            let values = directive
                .block
                .iter()
                .filter(|_| directive.name == "map")
                .flat_map(|entry| &entry.arguments);
            for text in directive.arguments.iter().chain(values) {
                add_names(text, names);
            }
        }
        add_sources(name, &directive.block, names);
    }
}

/// True if the directive gives the variable `name` a value, also by a named group of a regex.
fn assigns(directive: &Directive, name: &str) -> bool {
    let group = format!("<{name}>");
    let has_group = |text: &String| text.to_ascii_lowercase().contains(&group);
    let is_variable = |text: &String| {
        text.strip_prefix('$')
            .is_some_and(|other| other.eq_ignore_ascii_case(name))
    };
    match (directive.name.as_str(), directive.arguments.as_slice()) {
        ("map" | "split_clients", [_, target]) => {
            is_variable(target) || directive.block.iter().any(|entry| has_group(&entry.name))
        }
        ("if", arguments) => arguments.iter().any(has_group),
        (kind, [target, ..]) => kind.starts_with("set") && is_variable(target),
        _ => false,
    }
}

/// Adds the names of the variables in `text` that the list lacks.
fn add_names(text: &str, names: &mut Vec<String>) {
    for rest in text.split('$').skip(1) {
        let is_in_name = |char: &char| char.is_ascii_alphanumeric() || *char == '_';
        let letters = rest.trim_start_matches('{').chars().take_while(is_in_name);
        let name = String::from_iter(letters).to_ascii_lowercase();
        if !name.is_empty() && !names.contains(&name) {
            names.push(name);
        }
    }
}

/// Adds the variables whose values depend on `variable`. Returns false if `variable` affects more
/// than variables, response headers and logs.
fn collect_dependents<'n>(
    block: &'n [Directive],
    variable: &str,
    dependents: &mut Vec<&'n str>,
) -> bool {
    for directive in block {
        let uses_variable = directive
            .arguments
            .iter()
            .any(|argument| mentions(argument, variable));
        if uses_variable {
            let affected = match directive.name.as_str() {
                "if" => directive.block.as_slice(),
                _ => std::slice::from_ref(directive),
            };
            for user in affected.iter().filter(|user| !is_passive(user)) {
                if user.name != "set" {
                    return false;
                }
                if !dependents.contains(&user.first()) {
                    dependents.push(user.first());
                }
            }
        }
        if !collect_dependents(&directive.block, variable, dependents) {
            return false;
        }
    }
    true
}

/// True if the value of a variable reaches only response headers and logs.
fn is_passive_variable<'n>(variable: &'n str, http: &'n [Directive]) -> bool {
    // A work list, which grows while the loop follows the value through other variables.
    let mut dependents = vec![variable];
    let mut next = 0;
    while let Some(&variable) = dependents.get(next) {
        // Setting a built-in variable such as `$args` changes the request.
        if value::translate(variable).is_some()
            || !collect_dependents(http, variable, &mut dependents)
        {
            return false;
        }
        next += 1;
    }
    true
}

impl Nginx<'_> {
    /// True for a `set` whose value reaches only response headers and logs.
    pub(super) fn is_passive_set(&self, set: &Directive) -> bool {
        if set.name != "set" {
            return false;
        }
        let mut cache = self.http.passive_variables.borrow_mut();
        let entry = cache.entry(set.first().to_owned());
        *entry.or_insert_with(|| is_passive_variable(set.first(), self.http.all))
    }

    /// Translates the value of a response header, or reports that the header is left out.
    pub(super) fn translate_response_value(
        &mut self,
        header: &Directive,
        name: &str,
        value: &str,
        rule: &Rule,
        scope: &Scope<'_>,
    ) -> Option<String> {
        let directive = &header.name;
        let Some(translated) = value::translate_header(&scope.expand_constants(value), scope)
        else {
            let text = format!(
                "`{directive}` is left out for `{name}`: its value `{value}` has no equivalent"
            );
            self.report_lost_header(header, name, &text, rule);
            return None;
        };

        let conditions = scope.blocks().flatten().filter(|block| block.name == "if");
        let is_conditional = conditions
            .flat_map(|block| block.all("set"))
            .any(|set| mentions(value, set.first()));
        if is_conditional {
            let text = format!(
                "`{directive}` gives `{name}` the same value for all requests: `set` in `if` is \
                 left out"
            );
            self.report(Effect::Breaking, header, &text, rule);
        }
        Some(translated)
    }
}
