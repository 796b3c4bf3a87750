//! Reads the responses of `GET /v1/health/service/NAME`.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{Response, StatusCode};
use model::registry::{Instance, Readiness};
use resolver::Resolver;
use serde::Deserialize;
use upstream::sources::{NoInstance, ServiceAnswer};

/// The maximum number of concurrent lookups for the host names of one service.
const LOOKUPS_MAX: usize = 16;
const UNREADABLE: &str = "the response is not that of a Consul agent";
/// Consul answers 200, and leaves out the instances that a client may not read.
pub(super) const HIDDEN: &str = "Consul's ACLs hide the instances; `token` needs service:read and node:read";

/// One instance, with its node and the checks of both.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Entry {
    node: Node,
    service: Service,
    checks: Option<Vec<Check>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    address: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Service {
    #[serde(default)]
    address: String,
    #[serde(default)]
    port: i64,
    tags: Option<Vec<String>>,
    weights: Option<Weights>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u64,
    warning: u64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    status: String,
}

#[derive(Debug)]
pub(super) struct TaggedInstance {
    instance: Instance,
    tags: Vec<String>,
}

/// Returns the index and the entries of a response.
pub(super) fn read(response: &Response<Bytes>) -> Result<(u64, Vec<Entry>), String> {
    let (status, body) = (response.status(), response.body());
    if status != StatusCode::OK {
        let text = String::from_utf8_lossy(&body[..body.len().min(200)]);
        return Err(format!("Consul answers {}: {}", status.as_u16(), text.trim()));
    }
    let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
    let index: u64 = header("x-consul-index").and_then(|index| index.parse().ok()).ok_or(UNREADABLE)?;
    let entries: Vec<Entry> = serde_json::from_slice(body).map_err(|_| UNREADABLE)?;
    if entries.is_empty() && header("x-consul-results-filtered-by-acls") == Some("true") {
        return Err(HIDDEN.to_owned());
    }
    Ok((index, entries))
}

/// Returns the instances of the entries, without those that have no usable address.
///
/// # Errors
/// Fails if there are entries, but none is usable. That is no empty answer.
pub(super) async fn resolve(entries: Vec<Entry>, resolver: &Resolver) -> Result<Vec<TaggedInstance>, String> {
    let mut lookups = Vec::new();
    for entry in entries {
        lookups.push(entry.into_instance(resolver));
    }
    let (mut results, mut instances, mut failure) =
        (stream::iter(lookups).buffered(LOOKUPS_MAX), Vec::new(), None);
    while let Some(result) = results.next().await {
        match result {
            Ok(instance) => instances.push(instance),
            Err(reason) => failure = Some(reason),
        }
    }
    failure.filter(|_| instances.is_empty()).map_or(Ok(instances), Err)
}

impl Entry {
    async fn into_instance(self, resolver: &Resolver) -> Result<TaggedInstance, String> {
        let Self { node, service, checks } = self;
        let host = if service.address.is_empty() { node.address } else { service.address };
        let port = u16::try_from(service.port).ok().filter(|port| *port > 0);
        let port = port.ok_or_else(|| format!("the instance at {host} has no port"))?;
        let address = match host.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, port),
            Err(_) => {
                let found = Box::pin(resolver.resolve(&format!("{host}:{port}"))).await;
                // The lowest address, because name servers rotate their answers.
                let lowest = found.ok().and_then(|addresses| addresses.into_iter().min());
                lowest.ok_or_else(|| format!("the DNS has no address for the instance at {host}"))?
            }
        };
        let has_status = |status: &str| checks.iter().flatten().any(|check| check.status == status);
        let readiness = if has_status("critical") { Readiness::NotReady } else { Readiness::Ready };
        let weight =
            service.weights.map_or(1, |both| if has_status("warning") { both.warning } else { both.passing });
        let instance =
            Instance { address, readiness, zone: None, weight: weight.try_into().unwrap_or(u16::MAX) };
        Ok(TaggedInstance { instance, tags: service.tags.unwrap_or_default() })
    }
}

/// Returns the instances that have all `tags`. As in Consul's own filter, case does not matter.
pub(super) fn select(instances: &[TaggedInstance], tags: &[String]) -> ServiceAnswer {
    let fits = |one: &TaggedInstance| {
        tags.iter().all(|tag| one.tags.iter().any(|own| own.eq_ignore_ascii_case(tag)))
    };
    let selected: Vec<_> = instances.iter().filter(|one| fits(one)).map(|one| one.instance.clone()).collect();
    if instances.is_empty() {
        return Err((NoInstance::Empty, "Consul has no instance of a service with this name".to_owned()));
    }
    if selected.is_empty() {
        return Err((NoInstance::Empty, "the service has instances, but none has all `tags`".to_owned()));
    }
    Ok(selected)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn response(status: u16, header: (&str, &str), body: &str) -> Response<Bytes> {
        let response =
            Response::builder().status(status).header("x-consul-index", "7").header(header.0, header.1);
        response.body(Bytes::from(body.to_owned())).unwrap()
    }

    #[tokio::test]
    async fn checks_weights_and_tags_decide_about_an_instance() {
        let entry = |address: &str, port: u16, status: &str, tag: &str| {
            let weights = json!({"Passing": 10, "Warning": 2});
            let service = json!({"Address": address, "Port": port, "Tags": [tag, "eu"], "Weights": weights});
            json!({"Node": {"Address": "10.0.0.9"}, "Service": service, "Checks": [{"Status": status}]})
        };
        let body = json!([
            entry("", 80, "passing", "v2"),
            entry("10.0.0.2", 80, "warning", "v2"),
            entry("fd00::3", 80, "critical", "v2"),
            entry("10.0.0.4", 80, "passing", "v1"),
            entry("10.0.0.5", 0, "passing", "v2"),
        ]);
        let (index, entries) = read(&response(200, ("a", "b"), &body.to_string())).unwrap();
        let instances = resolve(entries, &Resolver::default()).await.unwrap();
        let selected = select(&instances, &["v2".to_owned(), "eu".to_owned()]).unwrap();
        assert!(select(&instances, &["v3".to_owned()]).unwrap_err().1.contains("`tags`"));
        let texts: Vec<_> = selected
            .iter()
            .map(|one| format!("{} {:?} {}", one.address, one.readiness, one.weight))
            .collect();
        assert_eq!(index, 7);
        assert_eq!(texts, ["10.0.0.9:80 Ready 10", "10.0.0.2:80 Ready 2", "[fd00::3]:80 NotReady 10"]);
    }

    #[test]
    fn a_refusal_or_nonsense_is_no_empty_answer() {
        let other = ("a", "b");
        assert!(read(&response(200, other, "[]")).unwrap().1.is_empty());
        for (status, header, body) in [
            (200, ("x-consul-results-filtered-by-acls", "true"), "[]"),
            (403, other, "ACL not found"),
            (200, other, "null"),
            (200, other, "[{}]"),
            (200, other, ""),
        ] {
            assert!(read(&response(status, header, body)).is_err(), "{status} {header:?} {body}");
        }
        assert!(read(&Response::new(Bytes::from("[]"))).is_err());
    }
}
