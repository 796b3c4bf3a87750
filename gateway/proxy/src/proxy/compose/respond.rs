//! Builds the response of a composition from the values of its steps.

use std::fmt::Write;

use bytes::Bytes;
use expression::Value;
use gateway_core::message::{changed_body::AddedPrivate, header_map::AppendLine, headers};
use gateway_routes::compose::RespondStatus;
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use policy::CONSUMER_HEADER;

use super::{
    call::write_headers,
    effort::CpuBudget,
    failure::StepFailure,
    large,
    run::{Run, Targets},
};

const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// Names the steps that are missing in a response, and why (RFC 9651, section 3.1).
pub(super) const INCOMPLETE_PARTS: HeaderName = HeaderName::from_static("incomplete-parts");

impl<T: Targets> Run<'_, T> {
    /// Returns the response after all steps have finished.
    pub(super) async fn respond(&self) -> Result<Response<Bytes>, StepFailure> {
        let respond = &self.composition.respond;
        let facts = self.facts(None);
        // The strings are the headers and the status.
        let cpu_budget = CpuBudget::new(1, respond.headers.len() + 1);
        let status = match &respond.status {
            RespondStatus::Fixed(status) => *status,
            RespondStatus::Expression(program) => {
                let value = program
                    .run(&facts, cpu_budget.next_string_cost_max().await)
                    .map_err(|failure| facts.explain(&failure))?;
                let why = "respond.status is not a number from 200 to 599";
                final_status(&value).ok_or_else(|| facts.invalid_value(program.names(), why))?
            }
        };
        let mut headers = Vec::new();
        write_headers(&respond.headers, &facts, &cpu_budget, &mut headers).await?;

        let has_body = !matches!(
            status,
            StatusCode::NO_CONTENT | StatusCode::RESET_CONTENT | StatusCode::NOT_MODIFIED
        );
        let body = match &respond.body {
            _ if !has_body => Vec::new(),
            Some(program) => large::run_json(program, &facts, &cpu_budget).await?,
            None => large::write_json(self.all_values(), self.values_memory()).await?,
        };
        self.targets.reserve(body.len())?;

        let mut response = Response::new(Bytes::from(body));
        *response.status_mut() = status;
        if has_body {
            response.headers_mut().insert(header::CONTENT_TYPE, JSON);
        }
        headers::replace(response.headers_mut(), headers);
        self.add_cache_headers(&mut response);
        Ok(response)
    }

    /// Adds `Vary` and `Cache-Control`, and `Incomplete-Parts` if optional steps have failed.
    fn add_cache_headers(&self, response: &mut Response<Bytes>) {
        let headers = response.headers_mut();
        for name in &self.composition.vary {
            headers.append_line(header::VARY, HeaderValue::from(name.clone()));
        }

        let mut cache_control = self.cache_control.get();
        if cache_control.is_per_consumer {
            headers.append_line(header::VARY, HeaderValue::from_static(CONSUMER_HEADER));
        }

        let missing = self.missing_parts();
        if missing.is_some() {
            cache_control.forbid_storing();
        }

        // The config may choose another value, but an incomplete response is never stored.
        let uses_merged_value = missing.is_some() || !headers.contains_key(header::CACHE_CONTROL);
        if uses_merged_value && let Some(value) = cache_control.header() {
            headers.extend([(header::CACHE_CONTROL, value)]);
        }
        headers.extend(missing.map(|missing| (INCOMPLETE_PARTS, missing)));
        if uses_merged_value && cache_control.adds_private() {
            response.extensions_mut().insert(AddedPrivate);
        }
    }

    /// Returns the memory used by all step values, in bytes.
    fn values_memory(&self) -> usize {
        self.values
            .iter()
            .filter_map(|value| value.get())
            .map(|step| step.value.memory())
            .sum()
    }

    /// The values of all steps by name.
    fn all_values(&self) -> Value {
        let steps = self.composition.steps.iter().zip(&self.values);
        Value::object(steps.map(|(step, finished)| match finished.get() {
            Some(finished) => (&*step.name, finished.value.clone()),
            None => (&*step.name, Value::null()),
        }))
    }

    /// Returns the `Incomplete-Parts` value, which lists the failed optional steps:
    /// `reviews;reason=timeout, stock;reason=status`.
    fn missing_parts(&self) -> Option<HeaderValue> {
        let mut list = String::new();
        let reports = self.reports.borrow();
        for (step, report) in self.composition.steps.iter().zip(reports.iter()) {
            let Some(failure) = &report.failure else {
                continue;
            };
            let comma = if list.is_empty() { "" } else { ", " };
            // Writing to a String never fails.
            let _ = write!(
                list,
                "{comma}{};reason={}",
                step.name,
                failure.public_reason()
            );
        }
        if list.is_empty() {
            None
        } else {
            base::header_value::from_text(list).ok()
        }
    }
}

/// Converts a number from 200 to 599 to a status.
fn final_status(value: &Value) -> Option<StatusCode> {
    match u16::try_from(value.as_int()?) {
        Ok(status @ 200..600) => StatusCode::from_u16(status).ok(),
        _ => None,
    }
}
