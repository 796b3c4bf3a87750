//! Applies the setting `underscores_in_headers`.

use std::sync::LazyLock;

use base::log_limit::LogLimit;
use gateway_core::support::DIAGNOSTIC;
use gateway_routes::Matched;
use http::request::Parts;

use super::Flow;

const ADVICE: &str = "its name has `_` or other punctuation. Use `-`, or turn on the setting \
                      `underscores_in_headers`";
/// A logged header name is truncated to this length, because the client chooses the name.
const LOGGED_NAME_BYTES_MAX: usize = 64;

static LOG_LIMIT: LazyLock<LogLimit> = LazyLock::new(LogLimit::default);

impl Flow<'_> {
    /// Drops the headers with punctuation in their names, unless the settings allow them.
    #[cold]
    pub(super) fn drop_punctuated(&self, matched: Matched<'_>, head: &mut Parts) {
        let settings = &self.services.settings;
        if settings.limits.underscores_in_headers {
            return;
        }

        let dropped = self
            .compiled
            .drop_punctuated(matched, &head.method, &mut head.headers);
        for name in dropped {
            let name = name.as_str();
            let header = name.get(..LOGGED_NAME_BYTES_MAX).unwrap_or(name);
            if !settings.is_trial && LOG_LIMIT.admit() {
                tracing::info!(
                    route = %matched.route.name,
                    header,
                    reason = ADVICE,
                    "a request header was dropped"
                );
            } else {
                tracing::debug!(
                    target: DIAGNOSTIC,
                    header,
                    reason = ADVICE,
                    "a request header was dropped"
                );
            }
        }
    }
}
