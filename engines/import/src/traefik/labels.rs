//! Labels of containers in Compose files.

use crate::{
    node::{DEPTH_MAX, Node},
    output::Output,
};

/// Adds the objects that labels in a Compose file describe.
pub(super) fn read(compose: &Node, http: &mut Node, output: &mut Output) {
    for (service, container) in compose.get("services").into_iter().flat_map(Node::fields) {
        let listed = container.list("labels").iter().filter_map(|label| {
            let (key, value) = label.as_text()?.split_once('=')?;
            Some((key.to_owned(), Node::scalar(&label.position, value)))
        });
        let mapped = container.get("labels").into_iter().flat_map(Node::fields);
        let mapped = mapped.map(|(key, value)| (key.to_owned(), value.clone()));
        let labels: Vec<(String, Node)> = listed.chain(mapped).collect();
        let label = |end: &str| {
            let found = labels.iter().find(|(key, _)| key.to_ascii_lowercase().ends_with(end));
            found.and_then(|(_, value)| value.as_text())
        };
        if label("traefik.enable") == Some("false") {
            continue;
        }
        let (mut routers, mut services) = (Vec::new(), Vec::new());
        for (key, value) in &labels {
            let key = key.to_ascii_lowercase();
            if key.starts_with("traefik.tcp.routers.") && key.ends_with(".rule") {
                output.skip(&value.position, service, super::TCP_ADVICE);
            }
            let Some(path) = key.strip_prefix("traefik.http.") else { continue };
            let path: Vec<&str> = path.splitn(DEPTH_MAX, '.').collect();
            match path[..] {
                ["routers", name, ..] => routers.push(name.to_owned()),
                ["services", name, "loadbalancer", "server", "port"] => {
                    services.push(name.to_owned());
                    let scheme = label(&format!(".{name}.loadbalancer.server.scheme")).unwrap_or("http");
                    let url = format!("{scheme}://{service}:{}", value.as_text().unwrap_or_default());
                    let url = Node::scalar(&value.position, &url);
                    http.insert(&["services", name, "loadbalancer", "servers", "url"], url);
                    continue;
                }
                ["services", name, "loadbalancer", "server", "url"] => {
                    services.push(name.to_owned());
                    http.insert(&["services", name, "loadbalancer", "servers", "url"], value.clone());
                    continue;
                }
                _ => {}
            }
            http.insert(&path, value.clone());
        }
        // Without a port in the labels, Traefik uses the port that the container exposes.
        if services.is_empty() && !routers.is_empty() {
            let ports = [container.texts("expose"), container.texts("ports")].concat();
            let port = ports.first().and_then(|port| port.rsplit(':').next()).unwrap_or("80").to_owned();
            if ports.len() != 1 {
                let text =
                    format!("Traefik asks Docker for the port of `{service}`. Here it is {port}: check that");
                output.report_step(&container.position, text);
            }
            let url = Node::scalar(
                &container.position,
                &format!("http://{service}:{}", port.trim_end_matches("/tcp")),
            );
            http.insert(&["services", service, "loadbalancer", "servers", "url"], url);
            services.push(service.to_owned());
        }
        for router in routers {
            if http.at(&["routers", &router, "service"]).is_none()
                && let Some(service) = services.first()
            {
                let service = Node::scalar(&container.position, service);
                http.insert(&["routers", &router, "service"], service);
            }
        }
    }
}
