//! The EndpointSlices of one watch, by Service.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, SocketAddr},
    num::NonZeroU16,
};

use model::registry::{Instance, Readiness, ServiceQuery};
use serde::Deserialize;
use serde_json::Value;
use upstream::sources::{NoInstance, ServiceAnswer, ServiceError};

/// The label that names the Service of a slice.
const SERVICE_LABEL: &str = "kubernetes.io/service-name";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Slice {
    address_type: String,
    endpoints: Option<Vec<Endpoint>>,
    ports: Option<Vec<Port>>,
}

#[derive(Deserialize)]
struct Endpoint {
    /// Kubernetes defines no meaning for any address but the first.
    addresses: Vec<String>,
    conditions: Option<Conditions>,
    zone: Option<String>,
}

#[derive(Deserialize)]
struct Conditions {
    ready: Option<bool>,
    serving: Option<bool>,
    terminating: Option<bool>,
}

#[derive(Deserialize)]
struct Port {
    name: Option<String>,
    port: Option<u16>,
    protocol: Option<String>,
}

impl Slice {
    /// Returns the endpoints with IP addresses. A slice of host names counts as empty.
    fn endpoints(&self) -> &[Endpoint] {
        if self.address_type == "FQDN" {
            return &[];
        }
        self.endpoints.as_deref().unwrap_or_default()
    }

    /// Returns the name and number of each TCP port. The only port of a Service may have an empty
    /// name.
    fn ports(&self) -> impl Iterator<Item = (&str, u16)> {
        self.ports
            .iter()
            .flatten()
            .filter(|port| port.is_tcp())
            .filter_map(|port| {
                let name = port.name.as_deref().unwrap_or_default();
                let number = NonZeroU16::new(port.port?)?;
                Some((name, number.get()))
            })
    }
}

impl Port {
    fn is_tcp(&self) -> bool {
        matches!(self.protocol.as_deref(), None | Some("TCP"))
    }
}

impl Conditions {
    /// A missing `ready` or `serving` means true.
    fn readiness(&self) -> Readiness {
        if self.ready.unwrap_or(true) {
            Readiness::Ready
        } else if self.terminating.unwrap_or(false) && self.serving.unwrap_or(true) {
            Readiness::Terminating
        } else {
            Readiness::NotReady
        }
    }
}

impl Endpoint {
    fn instance(&self, port: u16) -> Option<Instance> {
        let ip: IpAddr = self.addresses.first()?.parse().ok()?;
        let readiness = self
            .conditions
            .as_ref()
            .map_or(Readiness::Ready, Conditions::readiness);
        let zone = self.zone.clone().filter(|zone| !zone.is_empty());
        Some(Instance {
            address: SocketAddr::new(ip, port),
            readiness,
            zone,
            weight: 1,
            host: None,
        })
    }
}

/// The slices by Service. The keys of both maps have the form `NAMESPACE/NAME`.
#[derive(Default)]
pub(super) struct Table {
    /// The slices of each Service. `None` for a slice that can't be read.
    services: HashMap<String, BTreeMap<String, Option<Slice>>>,
    /// The Service of each slice. The label can change.
    owners: HashMap<String, String>,
}

/// Returns `NAMESPACE/NAME`, with the namespace of `slice`.
fn qualified_name(slice: &Value, name: &Value) -> Option<String> {
    let namespace = slice["metadata"]["namespace"].as_str()?;
    let name = name.as_str()?;
    Some(format!("{namespace}/{name}"))
}

/// Explains why a query selects none of the ports with these names.
fn wrong_port_error(port_names: BTreeSet<&str>) -> ServiceError {
    let reason = match Vec::from_iter(port_names).as_slice() {
        [] => "the Service's endpoints have no TCP port".to_owned(),
        [""] => "the Service's only port has no name, so leave `port` out".to_owned(),
        names => format!(
            "`port` must name one of the Service's ports: {}",
            names.join(", ")
        ),
    };
    ServiceError::new(NoInstance::WrongPort, reason)
}

/// Keeps one instance for each endpoint. A dual-stack Service keeps only its IPv4 addresses.
fn remove_duplicates(instances: &mut Vec<Instance>) {
    if instances.iter().any(|instance| instance.address.is_ipv4()) {
        instances.retain(|instance| instance.address.is_ipv4());
    }

    // An address can be in two slices while it moves. The best state sorts first.
    instances.sort_unstable();
    instances.dedup_by_key(|instance| instance.address);
}

impl Table {
    pub(super) fn new(slices: &[Value]) -> Self {
        let mut table = Self::default();
        for slice in slices {
            table.put(slice);
        }
        table
    }

    /// Adds or replaces a slice. Returns the Services that it belongs to, and belonged to.
    pub(super) fn put(&mut self, slice: &Value) -> Vec<String> {
        let mut changed: Vec<String> = self.remove(slice).into_iter().collect();
        let metadata = &slice["metadata"];
        if let Some(name) = qualified_name(slice, &metadata["name"])
            && let Some(service) = qualified_name(slice, &metadata["labels"][SERVICE_LABEL])
        {
            self.services
                .entry(service.clone())
                .or_default()
                .insert(name.clone(), Slice::deserialize(slice).ok());
            self.owners.insert(name, service.clone());
            changed.push(service);
        }
        changed
    }

    /// Removes a slice, and returns its Service.
    pub(super) fn remove(&mut self, slice: &Value) -> Option<String> {
        let name = qualified_name(slice, &slice["metadata"]["name"])?;
        let service = self.owners.remove(&name)?;
        let slices = self.services.get_mut(&service)?;
        slices.remove(&name);
        if slices.is_empty() {
            self.services.remove(&service);
        }
        Some(service)
    }

    /// Returns the instances of the query's Service and port.
    pub(super) fn answer(&self, query: &ServiceQuery) -> ServiceAnswer {
        let Some(all_slices) = self.services.get(&query.service) else {
            let reason = "no EndpointSlice belongs to this Service; check its namespace and name";
            return Err(ServiceError::new(NoInstance::Empty, reason.to_owned()));
        };

        let slices: Vec<&Slice> = all_slices
            .values()
            .flatten()
            .filter(|slice| !slice.endpoints().is_empty())
            .collect();
        let port_names: BTreeSet<&str> = slices
            .iter()
            .flat_map(|slice| slice.ports())
            .map(|(name, _)| name)
            .collect();
        // A query may omit the port if the Service has only one.
        let wanted_port = match query.port.as_deref() {
            None if port_names.len() == 1 => port_names.first().copied(),
            port => port,
        };

        let mut instances = Vec::new();
        let mut has_unreadable = all_slices.values().any(Option::is_none);
        for slice in &slices {
            let Some((_, port)) = slice.ports().find(|(name, _)| Some(*name) == wanted_port) else {
                continue;
            };
            for endpoint in slice.endpoints() {
                match endpoint.instance(port) {
                    Some(instance) => instances.push(instance),
                    None => has_unreadable = true,
                }
            }
        }

        if instances.is_empty() && has_unreadable {
            return Err(ServiceError::new(
                NoInstance::Failure,
                "an EndpointSlice of this Service can't be read".to_owned(),
            ));
        }
        if slices.is_empty() {
            return Err(ServiceError::new(
                NoInstance::Empty,
                "the Service has no endpoints".to_owned(),
            ));
        }
        if instances.is_empty() {
            return Err(wrong_port_error(port_names));
        }

        remove_duplicates(&mut instances);
        Ok(instances)
    }
}

#[cfg(test)]
mod tests {
    use model::Name;
    use serde_json::json;

    use super::*;

    fn slice(name: &str, ports: Value, endpoints: Value) -> Value {
        json!({
            "metadata": {
                "namespace": "shop",
                "name": name,
                "labels": {"kubernetes.io/service-name": "orders"},
            },
            "addressType": "IPv4",
            "ports": ports,
            "endpoints": endpoints,
        })
    }

    fn http(name: &str, port: u16, address: &str) -> Value {
        slice(
            name,
            json!([{"name": "http", "port": port}]),
            json!([{"addresses": [address]}]),
        )
    }

    fn answer(table: &Table, port: Option<&str>) -> ServiceAnswer {
        let registry = Name::new("prod").unwrap();
        let service = "shop/orders".to_owned();
        table.answer(&ServiceQuery {
            registry,
            service,
            port: port.map(str::to_owned),
            tags: Vec::new(),
        })
    }

    fn instances(table: &Table, port: Option<&str>) -> Vec<String> {
        let instances = answer(table, port).unwrap();
        instances
            .iter()
            .map(|one| format!("{} {:?}", one.address, one.readiness))
            .collect()
    }

    #[test]
    fn conditions_decide_the_readiness() {
        for (conditions, expected) in [
            (json!({}), "Ready"),
            (json!({"ready": true, "terminating": true}), "Ready"),
            (
                json!({"ready": false, "serving": true, "terminating": true}),
                "Terminating",
            ),
            (
                json!({"ready": false, "serving": false, "terminating": true}),
                "NotReady",
            ),
            (json!({"ready": false, "serving": true}), "NotReady"),
        ] {
            let endpoints = json!([{"addresses": ["10.0.0.1"], "conditions": conditions}]);
            let table = Table::new(&[slice("a", json!([{"port": 80}]), endpoints)]);
            assert_eq!(instances(&table, None), [format!("10.0.0.1:80 {expected}")]);
        }
    }

    #[test]
    fn slices_have_their_own_ports_and_may_share_an_address() {
        let mut stale = http("a", 80, "10.0.0.1");
        stale["endpoints"][0]["conditions"] = json!({"ready": false});
        let table = Table::new(&[stale, http("b", 80, "10.0.0.1"), http("c", 81, "10.0.0.2")]);
        assert_eq!(
            instances(&table, Some("http")),
            ["10.0.0.1:80 Ready", "10.0.0.2:81 Ready"]
        );
    }

    #[test]
    fn ipv6_is_used_only_without_ipv4() {
        let mut table = Table::new(&[http("a", 80, "10.0.0.1"), http("b", 80, "fd00::1")]);
        assert_eq!(instances(&table, None), ["10.0.0.1:80 Ready"]);
        assert_eq!(
            table.remove(&http("a", 80, "10.0.0.1")).unwrap(),
            "shop/orders"
        );
        assert_eq!(instances(&table, None), ["[fd00::1]:80 Ready"]);
    }

    #[test]
    fn a_query_must_select_one_port() {
        let ports = json!([{"name": "http", "port": 80}, {"name": "admin", "port": 81}]);
        let table = Table::new(&[slice("a", ports, json!([{"addresses": ["10.0.0.1"]}]))]);
        assert_eq!(instances(&table, Some("admin")), ["10.0.0.1:81 Ready"]);
        for port in [None, Some("grpc")] {
            let ServiceError { cause, reason: why } = answer(&table, port).unwrap_err();
            assert!(
                cause == NoInstance::WrongPort && why.ends_with(": admin, http"),
                "{why}"
            );
        }

        let scaled_to_zero = Table::new(&[slice("a", json!([]), json!([]))]);
        assert_eq!(
            answer(&scaled_to_zero, Some("grpc")).unwrap_err().cause,
            NoInstance::Empty
        );
    }

    #[test]
    fn a_malformed_slice_is_no_empty_answer_and_blocks_no_other() {
        for malformed in [slice("a", json!(7), json!([])), http("a", 80, "nonsense")] {
            let mut table = Table::new(&[malformed, json!(null)]);
            assert_eq!(answer(&table, None).unwrap_err().cause, NoInstance::Failure);
            table.put(&http("b", 80, "10.0.0.2"));
            assert_eq!(instances(&table, None), ["10.0.0.2:80 Ready"]);
        }
    }

    #[test]
    fn a_slice_with_a_new_label_leaves_its_service() {
        let mut moved = http("a", 80, "10.0.0.1");
        let mut table = Table::new(std::slice::from_ref(&moved));
        moved["metadata"]["labels"][SERVICE_LABEL] = json!("billing");
        assert_eq!(table.put(&moved), ["shop/orders", "shop/billing"]);
        assert_eq!(answer(&table, None).unwrap_err().cause, NoInstance::Empty);
    }
}
