//! Labels of containers in Compose files.

use super::{TCP_ADVICE, UNSET, variables::Variables};
use crate::{
    node::{DEPTH_MAX, Node},
    output::Output,
};

/// A label, flag or environment variable, after variables were replaced.
pub(super) struct Pair {
    /// The key in lower case.
    pub(super) key: String,
    pub(super) value: Node,
    /// The name of a variable in the value that is not set.
    unset: Option<String>,
}

/// Reads a field that is a map, or a list of `key=value`. A key without a value is `true`.
pub(super) fn pairs(node: &Node, field: &str, variables: &Variables<'_>) -> Vec<Pair> {
    let listed = node.list(field).iter().filter_map(|item| {
        let text = item.as_text()?;
        // A command may be a single string.
        let words: Vec<&str> = if field == "command" {
            text.split_whitespace().collect()
        } else {
            vec![text]
        };
        Some(
            words
                .into_iter()
                .map(move |word| (word.split_once('=').unwrap_or((word, "true")), item)),
        )
    });
    let mapped = node.entries(field);
    let mapped = mapped.map(|(key, value)| ((key, value.as_text().unwrap_or_default()), value));
    let pairs = listed.flatten().chain(mapped).map(|((key, value), item)| {
        let mut unset = None;
        let value = Node::scalar(&item.position, &variables.expand(value, &mut unset));
        Pair {
            key: variables.expand(key.trim(), &mut None).to_ascii_lowercase(),
            value,
            unset,
        }
    });
    pairs.collect()
}

/// Returns the `http` section that the labels of a container describe. Returns `None` if Traefik
/// ignores the container. `parts` has its definitions, of which later ones override earlier ones.
pub(super) fn read(
    name: &str,
    parts: &[&Node],
    is_exposed_by_default: bool,
    variables: &Variables<'_>,
    output: &mut Output,
) -> Option<Node> {
    let container = *parts.first()?;
    let mut labels: Vec<Pair> = Vec::new();
    // Swarm has the labels in `deploy`.
    for owner in parts
        .iter()
        .copied()
        .flat_map(|part| [Some(part), part.get("deploy")])
        .flatten()
    {
        for label in pairs(owner, "labels", variables) {
            labels.retain(|earlier| earlier.key != label.key);
            labels.push(label);
        }
    }

    let enable = labels.iter().find(|label| label.key == "traefik.enable");
    let is_enabled = enable.map(|label| !label.value.is_false());
    if !is_enabled.unwrap_or(is_exposed_by_default) {
        return None;
    }

    let mut http = Node::null(&container.position);
    for Pair { key, value, unset } in &labels {
        if key.starts_with("traefik.tcp.routers.") && key.ends_with(".rule")
            || key.starts_with("traefik.udp.routers.") && key.ends_with(".entrypoints")
        {
            output.skip(&value.position, name, TCP_ADVICE);
        } else if key.starts_with("traefik.")
            && !key.starts_with("traefik.http.")
            && key.ends_with(".frontend.rule")
        {
            output.skip(
                &value.position,
                name,
                "labels of Traefik 1 can't be read. Write the route by hand",
            );
        }

        let Some(path) = key.strip_prefix("traefik.http.") else {
            continue;
        };
        let path: Vec<&str> = path.splitn(DEPTH_MAX, '.').collect();
        http.insert(&path, value.clone());
        if let (Some(variable), [kind, object, ..]) = (unset, &path[..]) {
            http.insert(
                &[*kind, *object, UNSET],
                Node::scalar(&value.position, variable),
            );
        }
    }

    let names = |kind: &str| -> Vec<String> {
        http.entries(kind)
            .map(|(name, _)| name.to_owned())
            .collect()
    };
    let mut routers = names("routers");
    let mut services = names("services");
    if routers.is_empty() && is_enabled == Some(true) && http.get("middlewares").is_none() {
        let text =
            "the container has no router for HTTP. If it relies on `defaultRule`, give it a `rule`";
        output.report_step(&container.position, text);
    }
    routers.retain(|router| http.at(&["routers", router, "service"]).is_none());
    if services.is_empty() && !routers.is_empty() {
        services.push(name.to_ascii_lowercase());
    }

    // A container may use the network of another one.
    let mode = parts
        .iter()
        .rev()
        .find_map(|part| part.text("network_mode"));
    let host = mode
        .and_then(|mode| mode.strip_prefix("service:"))
        .unwrap_or(name);
    for service in &services {
        let server = http.at(&["services", service, "loadbalancer", "server"]);
        let option = |key: &str| {
            server
                .and_then(|server| server.text(key))
                .map(str::to_owned)
        };
        let url = option("url").unwrap_or_else(|| {
            let port =
                option("port").unwrap_or_else(|| exposed_port(name, parts, variables, output));
            format!(
                "{}://{host}:{port}",
                option("scheme").as_deref().unwrap_or("http")
            )
        });
        let url = Node::scalar(&server.unwrap_or(container).position, &url);
        http.insert(
            &["services", service, "loadbalancer", "servers", "url"],
            url,
        );
    }

    // With several services, Traefik does not choose one.
    if let [service] = &services[..] {
        for router in &routers {
            http.insert(
                &["routers", router, "service"],
                Node::scalar(&container.position, service),
            );
        }
    }
    Some(http)
}

/// Returns the lowest port of a container, which Traefik uses if the labels have none.
fn exposed_port(
    name: &str,
    parts: &[&Node],
    variables: &Variables<'_>,
    output: &mut Output,
) -> String {
    let ports = parts
        .iter()
        .flat_map(|part| part.list("expose").iter().chain(part.list("ports")));
    let ports = ports.filter_map(|port| {
        let port = variables.expand(port.as_text().or_else(|| port.text("target"))?, &mut None);
        port.rsplit(':')
            .next()?
            .trim_end_matches("/tcp")
            .parse::<u16>()
            .ok()
    });
    let ports: Vec<u16> = ports.collect();
    let port = ports.iter().min().copied().unwrap_or(80);
    if let Some(container) = parts.first().filter(|_| ports.len() != 1) {
        let text =
            format!("Traefik asks Docker for the port of `{name}`. Here it is {port}: check that");
        output.report_step(&container.position, text);
    }
    port.to_string()
}
