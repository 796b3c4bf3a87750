//! Builds the request of a step from the values that its expressions need.

use bytes::Bytes;
use expression::{Name, Program, Template, Value};
use gateway_core::message::{changes::HeaderText, path};
use gateway_routes::compose::{PlannedStep, RequestBody, Target};
use http::{HeaderName, HeaderValue, Method, Uri};

use super::{effort::CpuBudget, facts::StepFacts, failure::StepFailure, large};

/// The step-specific part of a request. Headers common to all steps are added when it is sent.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Call {
    /// The path and query.
    pub(crate) target: Uri,
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
    pub(crate) body: CallBody,
}

/// The body of a request.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum CallBody {
    None,
    /// The client's body, unchanged.
    FromClient,
    Json(Bytes),
}

impl CallBody {
    /// Returns the size of a JSON body in bytes, or 0 for the client's body, which is shared.
    pub(super) fn len(&self) -> usize {
        if let Self::Json(json) = self {
            json.len()
        } else {
            0
        }
    }
}

impl Call {
    /// Runs the expressions of a step.
    pub(super) async fn build(
        step: &PlannedStep,
        facts: &StepFacts<'_>,
        cpu_budget: &CpuBudget,
    ) -> Result<Self, StepFailure> {
        let target = match &step.target {
            Target::Fixed(uri) => uri.clone(),
            Target::Expressions { path, query } => {
                let mut target = render_path(path, facts, cpu_budget.next_string_cost_max().await)?;
                let mut separator = "?";
                for (name, template) in query {
                    let values =
                        template.render_all(facts, cpu_budget.next_string_cost_max().await);
                    for value in values.map_err(|failure| facts.explain(&failure))? {
                        target.extend([separator, name, "=", &path::encode(&value)]);
                        separator = "&";
                    }
                }
                Uri::from_maybe_shared(Bytes::from(target)).map_err(|_| {
                    let templates = query.iter().map(|(_, template)| template).chain([path]);
                    let names: Vec<Name> = templates.flat_map(Template::names).cloned().collect();
                    facts.invalid_value(&names, "the path and query are too long")
                })?
            }
        };

        let body = match &step.body {
            RequestBody::None => CallBody::None,
            RequestBody::FromClient => CallBody::FromClient,
            RequestBody::Expression(program) => {
                CallBody::Json(large::run_json(program, facts, cpu_budget).await?.into())
            }
        };

        let mut headers = Vec::with_capacity(step.headers.len());
        write_headers(&step.headers, facts, cpu_budget, &mut headers).await?;
        Ok(Self {
            target,
            headers,
            body,
        })
    }

    /// True if identical calls can be deduplicated.
    pub(super) fn is_shareable(&self, method: &Method) -> bool {
        *method == Method::GET && self.body == CallBody::None
    }
}

/// Renders the request path. Servers decode paths in different ways, so the rules for client paths
/// apply here too.
fn render_path(
    template: &Template,
    facts: &StepFacts<'_>,
    cost_max: u64,
) -> Result<String, StepFailure> {
    let rendered = template.render_path(facts, cost_max);
    let target = rendered.map_err(|failure| facts.explain(&failure))?;
    let why = match path::normalise(&target) {
        Ok(normal) if normal == target => return Ok(target),
        Ok(_) => "a segment of the path is empty or a dot segment".to_owned(),
        Err(error) => format!("can't send the path: {error}"),
    };

    // Only interpolated values can make the path invalid. Find the first such value.
    let names = template
        .programs()
        .find(|program| !is_valid_in_path(program, facts, cost_max))
        .map_or(template.names(), Program::names);
    Err(facts.invalid_value(names, why))
}

/// True if an expression has a value that can be a part of a normalised path.
fn is_valid_in_path(program: &Program, facts: &StepFacts<'_>, cost_max: u64) -> bool {
    let value = program.run(facts, cost_max).ok();
    let Some(text) = value.as_ref().and_then(Value::to_text) else {
        return false;
    };
    // The `x` tests the value as a part of a segment, where an empty text or a dot is harmless.
    let sample = format!("/x{}", path::encode(&text));
    path::normalise(&sample).is_ok_and(|normal| normal == sample)
}

/// Appends the values of headers.
pub(super) async fn write_headers(
    planned: &[(HeaderName, HeaderText)],
    facts: &StepFacts<'_>,
    cpu_budget: &CpuBudget,
    headers: &mut Vec<(HeaderName, HeaderValue)>,
) -> Result<(), StepFailure> {
    for (name, text) in planned {
        if let HeaderText::Fixed(value) = text {
            headers.push((name.clone(), value.clone()));
            continue;
        }
        let values = text.values(name, facts, cpu_budget.next_string_cost_max().await);
        let values = values.map_err(|failure| facts.explain(&failure))?;
        headers.extend(values.into_iter().map(|value| (name.clone(), value)));
    }
    Ok(())
}
