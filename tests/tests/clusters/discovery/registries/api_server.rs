//! A real Kubernetes API server with etcd. It has no controllers, so tests write the
//! EndpointSlices.
//!
//! The nodes get exactly the RBAC rules of the Helm chart. The CRDs of the Gateway API have no
//! schema and no defaults, unless `$GATEWAY_API_CRDS` names the folder `config/crd/standard` of
//! that project.

use std::{
    env, fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use phalanx_tests::{
    http::{self, Answer},
    until,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{certificate::Certificate, program::Program};

pub(crate) const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 6443);
pub(crate) const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";

const OPTIONS: [&str; 14] = [
    "--etcd-servers=http://127.0.0.1:2379",
    "--bind-address=127.0.0.1",
    "--advertise-address=10.99.0.1",
    "--endpoint-reconciler-type=none",
    "--tls-cert-file=cert.pem",
    "--tls-private-key-file=key.pem",
    "--token-auth-file=tokens.csv",
    "--authorization-mode=RBAC",
    "--service-account-issuer=https://kubernetes.test",
    "--service-account-key-file=cert.pem",
    "--service-account-signing-key-file=key.pem",
    "--service-cluster-ip-range=10.96.0.0/24",
    // These two shorten the start.
    "--enable-priority-and-fairness=false",
    "--watch-cache=false",
];
/// The token of each user is its name. Only `admin` has rights at first.
const TOKENS: &str = "admin,admin,1,system:masters\nphalanx,phalanx,2\nother,other,3\n";

/// Each kind with its `apiVersion` and plural.
const KINDS: [(&str, &str, &str); 15] = [
    ("Namespace", "v1", "namespaces"),
    ("Service", "v1", "services"),
    ("Secret", "v1", "secrets"),
    ("ConfigMap", "v1", "configmaps"),
    ("EndpointSlice", "discovery.k8s.io/v1", "endpointslices"),
    (
        "ClusterRole",
        "rbac.authorization.k8s.io/v1",
        "clusterroles",
    ),
    (
        "ClusterRoleBinding",
        "rbac.authorization.k8s.io/v1",
        "clusterrolebindings",
    ),
    (
        "CustomResourceDefinition",
        "apiextensions.k8s.io/v1",
        "customresourcedefinitions",
    ),
    (
        "GatewayClass",
        "gateway.networking.k8s.io/v1",
        "gatewayclasses",
    ),
    ("Gateway", "gateway.networking.k8s.io/v1", "gateways"),
    ("HTTPRoute", "gateway.networking.k8s.io/v1", "httproutes"),
    ("GRPCRoute", "gateway.networking.k8s.io/v1", "grpcroutes"),
    ("TLSRoute", "gateway.networking.k8s.io/v1", "tlsroutes"),
    (
        "BackendTLSPolicy",
        "gateway.networking.k8s.io/v1",
        "backendtlspolicies",
    ),
    (
        "ReferenceGrant",
        "gateway.networking.k8s.io/v1beta1",
        "referencegrants",
    ),
];

/// The API server. Its methods name an object as in `HTTPRoute shop/orders` or `Namespace shop`.
pub(crate) struct ApiServer {
    certificate: Certificate,
    _programs: [Program; 2],
    _dir: TempDir,
}

impl ApiServer {
    /// Starts the server, with the namespace `shop`. Its ports are fixed, so the test needs its own
    /// network.
    pub(crate) fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let certificate = Certificate::new("127.0.0.1");
        fs::write(dir.path().join("cert.pem"), &certificate.pem).unwrap();
        fs::write(dir.path().join("key.pem"), &certificate.key).unwrap();
        fs::write(dir.path().join("tokens.csv"), TOKENS).unwrap();

        let etcd = Program::start(dir.path(), "etcd", &["--data-dir", "etcd"]);
        let server = Program::start(dir.path(), "kube-apiserver", &OPTIONS);
        let api = Self {
            certificate,
            _programs: [server, etcd],
            _dir: dir,
        };
        api.wait_for_path("/readyz");
        api.apply("Namespace shop", json!({}));
        api
    }

    fn ask(&self, method: &str, target: &str, body: &str) -> io::Result<Answer> {
        let headers = [
            ("authorization", "Bearer admin"),
            ("content-type", "application/apply-patch+yaml"),
        ];
        http::exchange(
            &mut self.certificate.connect(ADDRESS)?,
            method,
            target,
            &headers,
            body.as_bytes(),
        )
    }

    fn must(&self, method: &str, target: &str, body: &str) -> Answer {
        let answer = self.ask(method, target, body).unwrap();
        assert!(
            answer.status < 300,
            "{method} {target}: {}",
            String::from_utf8_lossy(&answer.body)
        );
        answer
    }

    fn wait_for_path(&self, path: &str) {
        until(&format!("the API server serves {path}"), || {
            self.ask("GET", path, "")
                .ok()
                .filter(|answer| answer.status == 200)
        });
    }

    fn apply_text(&self, path: &str, text: &str) {
        self.must(
            "PATCH",
            &format!("{path}?fieldManager=test&force=true"),
            text,
        );
    }

    /// Creates or replaces an object. If `fields` has `status`, only the status is written.
    pub(crate) fn apply(&self, object: &str, mut fields: Value) {
        let (kind, name) = object.split_once(' ').unwrap();
        let subresource = if fields["status"].is_null() {
            ""
        } else {
            "/status"
        };
        fields["apiVersion"] = json!(find_kind(kind).0);
        fields["kind"] = json!(kind);
        fields["metadata"]["name"] = json!(name.rsplit('/').next());
        self.apply_text(
            &format!("{}{subresource}", object_path(object)),
            &fields.to_string(),
        );
    }

    pub(crate) fn get(&self, object: &str) -> Value {
        self.must("GET", &object_path(object), "").json()
    }

    pub(crate) fn delete(&self, object: &str) {
        self.must("DELETE", &object_path(object), "");
    }

    /// Writes a slice of a Service, such as `shop/orders`. Its port `http` has the number `port`.
    pub(crate) fn put_slice(&self, service: &str, slice: u8, port: u16, endpoints: &[Value]) {
        let fields = json!({
            "metadata": {"labels": {"kubernetes.io/service-name": service.rsplit('/').next()}},
            "addressType": "IPv4",
            "ports": [{"name": "metrics", "port": 9}, {"name": "http", "port": port}],
            "endpoints": endpoints,
        });
        self.apply(&format!("EndpointSlice {service}-{slice}"), fields);
    }

    /// Makes these the endpoints of the first slice of a Service. They must have the same port.
    pub(crate) fn put_endpoints(&self, service: &str, addresses: &[SocketAddr]) {
        let endpoints: Vec<Value> = addresses
            .iter()
            .map(|address| json!({"addresses": [address.ip()]}))
            .collect();
        self.put_slice(
            service,
            0,
            addresses.first().map_or(80, SocketAddr::port),
            &endpoints,
        );
    }

    /// Gives a user the rules in a file of the chart, by the ClusterRoleBinding `USER-RULES`.
    pub(crate) fn grant(&self, user: &str, rules: &str) {
        let file = format!(
            "{}/../deploy/helm/phalanx/rules/{rules}.yaml",
            env!("CARGO_MANIFEST_DIR")
        );
        let list: Value = yaml::from_str(&fs::read_to_string(file).unwrap()).unwrap();
        self.apply(&format!("ClusterRole {rules}"), json!({"rules": list}));
        let group = "rbac.authorization.k8s.io";
        let binding = json!({
            "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": rules},
            "subjects": [{"apiGroup": group, "kind": "User", "name": user}],
        });
        self.apply(&format!("ClusterRoleBinding {user}-{rules}"), binding);
    }

    /// Waits until a user may no longer list EndpointSlices. RBAC changes take effect
    /// asynchronously.
    pub(crate) fn wait_until_refused(&self, user: &str) {
        let target = "/apis/discovery.k8s.io/v1/endpointslices";
        let token = format!("Bearer {user}");
        until(&format!("the API server refuses {user}"), || {
            let mut stream = self.certificate.connect(ADDRESS).ok()?;
            let answer = http::exchange(
                &mut stream,
                "GET",
                target,
                &[("authorization", &token)],
                b"",
            );
            answer.ok().filter(|answer| answer.status == 403)
        });
    }

    /// Returns a kubeconfig with which a user reaches the server at this address.
    pub(crate) fn kubeconfig(&self, user: &str, address: SocketAddr) -> String {
        let ca = STANDARD.encode(&self.certificate.pem);
        format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: test\n\
             contexts: [{{name: test, context: {{cluster: test, user: test}}}}]\n\
             clusters: [{{name: test, cluster: {{server: 'https://{address}', \
             certificate-authority-data: '{ca}'}}}}]\n\
             users: [{{name: test, user: {{token: {user}}}}}]\n"
        )
    }

    /// Installs the CRDs of the Gateway API, and waits until the server serves their kinds.
    pub(crate) fn install_crds(&self) {
        let kinds = || {
            KINDS
                .into_iter()
                .filter(|(_, version, _)| version.starts_with(GATEWAY_GROUP))
        };
        for (kind, _, plural) in kinds() {
            let object = format!("CustomResourceDefinition {plural}.{GATEWAY_GROUP}");
            if let Some(folder) = env::var_os("GATEWAY_API_CRDS") {
                let file = Path::new(&folder).join(format!("{GATEWAY_GROUP}_{plural}.yaml"));
                self.apply_text(&object_path(&object), &fs::read_to_string(file).unwrap());
            } else {
                self.apply(&object, minimal_crd(kind, plural));
            }
        }
        for (_, version, plural) in kinds() {
            self.wait_for_path(&format!("/apis/{version}/{plural}"))
        }
    }

    /// Returns the number of requests for the status of objects of this kind, including requests
    /// that have changed nothing.
    pub(crate) fn status_writes(&self, kind: &str) -> u64 {
        let metrics = String::from_utf8(self.must("GET", "/metrics", "").body).unwrap();
        let resource = format!(",resource=\"{}\"", find_kind(kind).1);
        let series = metrics
            .lines()
            .filter(|line| line.starts_with("apiserver_request_total{"));
        let writes = series
            .filter(|line| line.contains(&resource) && line.contains("subresource=\"status\""));
        writes
            .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
            .sum()
    }
}

/// Returns the `apiVersion` and the plural of a kind.
fn find_kind(kind: &str) -> (&'static str, &'static str) {
    let (_, version, plural) = KINDS.into_iter().find(|(name, ..)| *name == kind).unwrap();
    (version, plural)
}

fn object_path(object: &str) -> String {
    let (kind, name) = object.split_once(' ').unwrap();
    let (version, plural) = find_kind(kind);
    let root = if version == "v1" { "api" } else { "apis" };
    match name.split_once('/') {
        Some((namespace, name)) => {
            format!("/{root}/{version}/namespaces/{namespace}/{plural}/{name}")
        }
        None => format!("/{root}/{version}/{plural}/{name}"),
    }
}

fn minimal_crd(kind: &str, plural: &str) -> Value {
    let version = |name: &str| {
        json!({
            "name": name,
            "served": true,
            "storage": name == "v1",
            "subresources": {"status": {}},
            "schema": {
                "openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
            },
        })
    };
    let scope = if kind == "GatewayClass" {
        "Cluster"
    } else {
        "Namespaced"
    };
    json!({
        // A group below k8s.io needs this annotation.
        "metadata": {"annotations": {"api-approved.kubernetes.io": "unapproved, for tests"}},
        "spec": {
            "group": GATEWAY_GROUP, "scope": scope, "names": {"kind": kind, "plural": plural},
            "versions": [version("v1"), version("v1beta1")],
        },
    })
}
