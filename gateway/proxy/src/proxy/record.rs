//! Begins the record of a request, and passes it to all its readers when the request ends.

use std::time::Duration;

use gateway_core::{
    client::{connection::Connection, upload::Upload},
    message::path,
    observe::{
        Outcome,
        access::Line,
        failures::log_failure,
        record::{Details, ExchangeRecord},
        trace::Trace,
    },
};
use gateway_routes::CompiledConfig;
use http::{HeaderMap, request::Parts};

use super::{client_address, services::Services};

impl Services {
    /// True if the access log, a sink or a tap may want any request. Routes can also switch the log
    /// on.
    #[inline]
    pub(crate) fn records_all(&self, compiled: &CompiledConfig) -> bool {
        self.taps.records_all_requests() || compiled.sinks.wants_requests
    }

    /// Adds the details for a log line to a record, and returns them.
    pub(crate) fn add_details<'r>(
        &self,
        record: &'r mut ExchangeRecord,
        compiled: &CompiledConfig,
        connection: &Connection,
        headers: &HeaderMap,
    ) -> &'r mut Details {
        record.summary.client = Some(client_address(self, connection, headers).nearest());
        let details = record.details.get_or_insert_default();
        details.is_logged = self.logs_requests();
        details.read_headers(
            headers,
            &compiled.sinks.headers,
            &compiled.sinks.hidden_headers,
        );
        details
    }

    /// Adds all details to the record of a new request, including its trace and the copies for
    /// taps.
    #[inline(never)]
    pub(super) fn begin_details(
        &self,
        record: &mut ExchangeRecord,
        compiled: &CompiledConfig,
        connection: &Connection,
        head: &mut Parts,
        upload: Option<&Upload>,
    ) {
        let details = self.add_details(record, compiled, connection, &head.headers);
        if self.taps.is_active() {
            // The bodies of requests to the routes of policies carry passwords and tokens.
            let is_policy_route =
                path::normalise(head.uri.path()).is_ok_and(|path| compiled.catalog.has_path(&path));
            details.capture = self.taps.capture(&head.headers, !is_policy_route);
            if let Some(capture) = &details.capture
                && let Some(copy) = capture.request_body()
                && let Some(upload) = upload
            {
                upload.progress().copy_to(copy);
            }
        }
        if let Some(percent) = compiled.sinks.trace_percent {
            details.trace = Some(Trace::begin(&mut head.headers, connection.trusted, percent));
        }
    }

    /// Counts a finished request, and publishes its record if anyone wants it.
    #[inline]
    pub(crate) fn end_record(
        &self,
        record: &mut ExchangeRecord,
        outcome: &Outcome,
        latency: Duration,
    ) {
        self.client.traffic.count(&record.summary, outcome, latency);
        if record.details.is_some() || record.summary.has_failed(outcome) {
            self.publish(record, outcome);
        }
        self.summary_buffers.end(&mut record.summary);
    }

    /// Erases the credentials in a record. Then gives it to the list of failed requests, the node's
    /// log, the access log, the sinks and the taps.
    #[inline(never)]
    fn publish(&self, record: &mut ExchangeRecord, outcome: &Outcome) {
        record.summary.redact();
        if record.summary.has_failed(outcome) {
            self.failures.keep(&record.summary, outcome);
            if !self.settings.is_trial {
                log_failure(&record.summary, outcome);
            }
        }
        if let Some(line) = Line::new(record, outcome) {
            self.access.write(&line);
            self.sinks
                .record(&self.compiled_config().sinks, &self.settings.name, &line);
            self.taps.record(&line);
        }
    }
}
