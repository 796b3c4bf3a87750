//! Builds the response of a composition from the values of its steps.

use std::fmt::Write;

use bytes::Bytes;
use expression::Value;
use gateway_core::message::{changed_body::AddedPrivate, header_map::AppendLine, headers};
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use policy::CONSUMER_HEADER;

use super::{
    call::write_headers,
    effort::CpuBudget,
    failure::StepFailure,
    large,
    run::{Run, Targets},
};
use crate::plan::compose::RespondStatus;

const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// Names the steps that are missing in a response, and why (RFC 9651, section 3.1).
pub(super) const INCOMPLETE_PARTS: HeaderName = HeaderName::from_static("incomplete-parts");

impl<T: Targets> Run<'_, T> {
    /// Returns the response after all steps have finished.
    pub(super) async fn respond(&self) -> Result<Response<Bytes>, StepFailure> {
        let respond = &self.composition.respond;
        let facts = self.facts(None);
        let effort = CpuBudget::new(1, respond.headers.len() + 1);
        let status = match &respond.status {
            RespondStatus::Fixed(status) => *status,
            RespondStatus::Expression(program) => {
                let value = program
                    .run(&facts, effort.next_string_cost_max().await)
                    .map_err(|failure| facts.explain(&failure))?;
                let status = value
                    .as_int()
                    .and_then(|status| StatusCode::from_u16(u16::try_from(status).ok()?).ok());
                let is_final = |status: &StatusCode| (200..600).contains(&status.as_u16());
                let why = "respond.status is not a number from 200 to 599";
                let wrong = || facts.invalid_value(program.names(), why);
                status.filter(is_final).ok_or_else(wrong)?
            }
        };
        let mut headers = Vec::new();
        write_headers(&respond.headers, &facts, &effort, &mut headers).await?;

        let has_body = !matches!(
            status,
            StatusCode::NO_CONTENT | StatusCode::RESET_CONTENT | StatusCode::NOT_MODIFIED
        );
        let body = match &respond.body {
            _ if !has_body => Vec::new(),
            Some(program) => large::run_json(program, &facts, &effort).await?,
            None => large::write_json(self.all_values(), self.memory()).await?,
        };
        self.targets.reserve(body.len())?;

        let mut response = Response::new(Bytes::from(body));
        *response.status_mut() = status;
        let to = response.headers_mut();
        if has_body {
            to.insert(header::CONTENT_TYPE, JSON);
        }
        headers::replace(to, headers);
        for name in &self.composition.vary {
            to.append_line(header::VARY, HeaderValue::from(name.clone()));
        }

        let mut cache_control = self.cache_control.get();
        if cache_control.is_per_consumer {
            to.append_line(header::VARY, HeaderValue::from_static(CONSUMER_HEADER));
        }

        let missing = self.missing_parts();
        if missing.is_some() {
            cache_control.forbid_storing();
        }

        // The config may choose another value, but an incomplete response is never stored.
        let is_merged = missing.is_some() || !to.contains_key(header::CACHE_CONTROL);
        if is_merged {
            to.extend(
                cache_control
                    .header()
                    .map(|value| (header::CACHE_CONTROL, value)),
            );
        }
        to.extend(missing.map(|missing| (INCOMPLETE_PARTS, missing)));
        if is_merged && cache_control.adds_private() {
            response.extensions_mut().insert(AddedPrivate);
        }
        Ok(response)
    }

    /// Returns the memory used by all step values, in bytes.
    fn memory(&self) -> usize {
        self.values
            .iter()
            .filter_map(|value| value.get())
            .map(|step| step.value.memory())
            .sum()
    }

    /// The values of all steps by name.
    fn all_values(&self) -> Value {
        let steps = self.composition.steps.iter().zip(&self.values);
        Value::object(steps.map(|(step, value)| {
            (
                &*step.name,
                value
                    .get()
                    .map_or_else(Value::null, |finished| finished.value.clone()),
            )
        }))
    }

    /// Returns the `Incomplete-Parts` value, which lists the failed optional steps.
    fn missing_parts(&self) -> Option<HeaderValue> {
        let mut list = String::new();
        for (step, report) in self
            .composition
            .steps
            .iter()
            .zip(self.reports.borrow().iter())
        {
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
            HeaderValue::try_from(list).ok()
        }
    }
}
