//! States in the document that an HTTPS target is meant to get the client's `Host`.

use model::{Kind, Route, Upstream, check::target_without_host};
use serde_json::json;

use super::Output;

impl Output {
    /// Sets `tls.sni` to its default for each target that gets the client's `Host`, as it did from
    /// the old gateway. That changes no request, and `gwctl apply` then gives no warning.
    pub(super) fn confirm_client_hosts(&mut self) {
        let mut server_names = Vec::new();
        for ((kind, _), object) in &self.objects {
            if *kind != Kind::Route {
                continue;
            }
            let Ok(route) = serde_json::from_value::<Route>(object.value.clone()) else {
                continue;
            };
            for name in route.forwards_to() {
                if let Some(value) = self.get(Kind::Upstream, name.as_str())
                    && let Ok(upstream) = serde_json::from_value::<Upstream>(value.clone())
                    && let Some(target) = target_without_host(&upstream)
                    && target.gets_other_host_from(&route)
                {
                    server_names.push((name.clone(), target.name));
                }
            }
        }

        for (upstream, server_name) in server_names {
            self.edit(Kind::Upstream, upstream.as_str(), |value| {
                value["tls"]["sni"] = json!(server_name);
            });
        }
    }
}
