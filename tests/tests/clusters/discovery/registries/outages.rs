//! Registries that are down, hang, refuse the nodes or send nonsense.

use phalanx_tests::Origin;

use super::{
    api_server::{self, ApiServer},
    consul::{self, Consul},
    relay::{Mode, Relay},
    site::{Site, start_pod},
};

/// The name of each registry, its fault, and a part of the reason that `doctor` gives. They all
/// fail at the same time, so that the test waits only once.
const FAULTS: [(&str, Mode, &str); 7] = [
    ("kube-cut", Mode::Cut, ""),
    ("kube-stalled", Mode::Stall, "no response"),
    ("kube-garbled", Mode::Garble, ""),
    ("kube-refused", Mode::Forward, "403"),
    ("consul-cut", Mode::Cut, ""),
    ("consul-garbled", Mode::Garble, ""),
    ("consul-refused", Mode::Forward, "403"),
];

/// Adds a registry behind a relay, and an upstream and a route with the same name. Without `hold`,
/// a failure that is taken for an empty answer shows at once.
fn add_registry(site: &Site, api: &ApiServer, name: &str, token: &str) -> Relay {
    let is_kubernetes = name.starts_with("kube");
    let relay = Relay::start(if is_kubernetes {
        api_server::ADDRESS
    } else {
        consul::ADDRESS
    });
    let (secret, fields, service) = if is_kubernetes {
        let fields = format!("type: kubernetes, kubeconfig: {name}");
        (
            api.kubeconfig(token, relay.address),
            fields,
            "shop/stock, port: http",
        )
    } else {
        (
            token.to_owned(),
            format!(
                "type: consul, address: 'http://{}', token: {name}",
                relay.address
            ),
            "stock",
        )
    };
    site.feed(&format!("secret set {name}"), &secret);
    site.apply(&format!(
        "registries: {{{name}: {{{fields}}}}}\n\
         upstreams: {{{name}: {{targets: [{{registry: {name}, service: {service}, hold: 0s}}]}}}}\n\
         routes: {{{name}: {{hosts: [{name}.example], upstream: {name}}}}}"
    ));
    relay
}

fn check_all_use(site: &Site, pod: &Origin) {
    for (name, ..) in FAULTS {
        site.wait_for_targets(name, &[(pod.address, "in_use")]);
        site.assert_served_by(&format!("{name}.example"), &[pod]);
    }
}

pub(super) fn check_last_targets_stay(site: &Site, api: &ApiServer, consul: &Consul) {
    let old = start_pod();
    let new = start_pod();
    api.put_endpoints("shop/stock", &[old.address]);
    consul.register("stock", old.address, &[], "passing");
    api.grant("other", "discovery");

    let kept = consul.create_token();
    let deleted = consul.create_token();
    let relays = FAULTS.map(|(name, ..)| {
        let token = match name {
            "kube-refused" => "other",
            "consul-refused" => deleted.secret.as_str(),
            _ if name.starts_with("kube") => "phalanx",
            _ => kept.secret.as_str(),
        };
        add_registry(site, api, name, token)
    });
    check_all_use(site, &old);

    api.delete("ClusterRoleBinding other-discovery");
    consul.delete_token(&deleted);
    api.wait_until_refused("other");
    for (relay, (_, mode, _)) in relays.iter().zip(FAULTS) {
        relay.reset(mode);
    }
    api.put_endpoints("shop/stock", &[new.address]);
    consul.register("stock", new.address, &[], "passing");
    consul.deregister(old.address);
    for (name, _, reason) in FAULTS {
        site.wait_for_problem("RegistryDown", &[name, reason]);
    }
    check_all_use(site, &old);

    // `apply` asks no registry.
    site.apply(
        "upstreams: {later: {targets: [{registry: kube-stalled, service: shop/stock, port: \
         http}]}}",
    );

    api.grant("other", "discovery");
    site.feed("secret set consul-refused", &kept.secret);
    for relay in &relays {
        relay.reset(Mode::Forward);
    }
    check_all_use(site, &new);
    site.wait_for_no_problem("RegistryDown");
}
