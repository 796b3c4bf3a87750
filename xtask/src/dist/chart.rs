//! Packages the Helm chart, and checks it without containers. `tests/dist/chart` runs its pods.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use xshell::{Shell, cmd};

use super::VERSION;
use crate::tools::{self, Tool};

/// The sources of the chart, relative to the checkout.
pub(super) const CHART: &str = "deploy/helm/phalanx";

/// The tools with which `tests/dist/chart` runs Kubernetes and installs the chart.
pub(super) const TEST_TOOLS: &[Tool] = &[
    Tool::Busybox,
    Tool::CniPlugins,
    Tool::Containerd,
    Tool::Coredns,
    Tool::Etcd,
    Tool::Helm,
    Tool::Iproute,
    Tool::Kubectl,
    Tool::Kubernetes,
    Tool::Python,
    Tool::UtilLinux,
];

/// Values that differ from the defaults, with a setting of each YAML type.
const VALUES: &str = "
replicas: 5
service: {type: ClusterIP}
storage: {class: fast}
existingSecret: mine
discovery: {enabled: true}
networkPolicy:
  adminFrom: [{ipBlock: {cidr: 10.9.0.0/16}}]
extraPorts: [5432]
settings:
  trusted_proxies: [10.0.0.0/8, 192.168.0.0/16]
  rate_limit_keys: 1000000
  http2_plain: on
  shutdown_delay: 9s
  cluster_size: null
  access_log: null
";

/// How often each string must occur when the chart is rendered with [`VALUES`].
const EXPECTED: [(usize, &str); 16] = [
    (
        1,
        r#"PHALANX_TRUSTED_PROXIES, value: "10.0.0.0/8,192.168.0.0/16""#,
    ),
    (1, r#"PHALANX_RATE_LIMIT_KEYS, value: "1000000""#),
    (1, r#"PHALANX_HTTP2_PLAIN, value: "on""#),
    (1, "PHALANX_SHUTDOWN_DELAY"),
    (1, r#"PHALANX_CLUSTER_SIZE, value: "5""#),
    (0, "PHALANX_ACCESS_LOG"),
    (1, "secretName: mine"),
    (0, "kind: Secret"),
    (1, "cidr: 10.9.0.0/16"),
    (1, "{port: 5432, protocol: TCP}"),
    (1, "port: 5432, targetPort: 5432"),
    (2, "{port: 9000, protocol: TCP}"),
    (1, "serviceAccountName: shop-phalanx"),
    (1, "resources: [endpointslices]"),
    (1, "verbs:"),
    (0, "kind: GatewayClass"),
];

/// How often each string must occur with `gatewayApi.enabled`.
const EXPECTED_WITH_GATEWAY_API: [(usize, &str); 8] = [
    (1, r#"PHALANX_GATEWAY_API, value: "{\"controller\":"#),
    (1, r#"\"ports\":{\"proxy\":80,\"proxy-tls\":443}"#),
    (1, r#"\"service\":\"gateways/shop-phalanx\""#),
    (1, "automountServiceAccountToken: true"),
    (1, "resources: [endpointslices]"),
    (1, "- httproutes/status"),
    (1, r#"controllerName: "phalanx.internal/gateway""#),
    (1, r#"PHALANX_HTTP2_PLAIN, value: "on""#),
];

/// By default, the pods have no access to the API server.
const EXPECTED_BY_DEFAULT: [(usize, &str); 3] = [
    (0, "PHALANX_GATEWAY_API"),
    (1, "automountServiceAccountToken: false"),
    (0, "kind: ClusterRole"),
];

/// Lints the chart, validates its objects against the schemas of Kubernetes, and checks that values
/// reach the objects. Installs the tools that it needs.
pub(crate) fn check_chart(sh: &Shell) -> Result<()> {
    tools::install(sh, &[Tool::Helm, Tool::Python])?;
    cmd!(sh, "helm lint --quiet --strict {CHART}").run()?;
    let metadata = cmd!(sh, "helm show chart {CHART}").read()?;
    for field in ["version", "appVersion"] {
        let expected = format!("{field}: {VERSION}");
        ensure!(
            metadata.lines().any(|line| line == expected),
            "{CHART}/Chart.yaml needs `{expected}`"
        );
    }

    let render = || cmd!(sh, "helm template shop {CHART} --namespace gateways");
    let changed = render().args(["--values", "-"]).stdin(VALUES).read()?;
    let temporary = sh.create_temp_dir()?;
    let folder = temporary.path();
    let default = render().read()?;
    sh.write_file(folder.join("default.yaml"), &default)?;
    sh.write_file(folder.join("changed.yaml"), &changed)?;
    cmd!(
        sh,
        "kubernetes-validate --strict {folder}/default.yaml {folder}/changed.yaml"
    )
    .run()?;

    check_counts(&default, &EXPECTED_BY_DEFAULT)?;
    check_counts(&changed, &EXPECTED)?;
    // `kubernetes-validate` has no schema for a GatewayClass.
    let with_gateway_api = render().args(["--set", "gatewayApi.enabled=true"]).read()?;
    check_counts(&with_gateway_api, &EXPECTED_WITH_GATEWAY_API)?;

    for wrong in [
        "joinSecret=short",
        "replicaCount=5",
        "service.port=80",
        "extraPorts={9000}",
    ] {
        let rendered = render().args(["--set", wrong]).ignore_status().output()?;
        ensure!(!rendered.status.success(), "the chart accepts {wrong}");
    }
    Ok(())
}

fn check_counts(rendered: &str, counts: &[(usize, &str)]) -> Result<()> {
    for &(expected, text) in counts {
        let found = rendered.matches(text).count();
        ensure!(
            found == expected,
            "the rendered chart has `{text}` {found} times instead of {expected}"
        );
    }
    Ok(())
}

/// Packages the chart into `dist`, and returns the file.
pub(super) fn package(sh: &Shell, dist: &Path) -> Result<PathBuf> {
    tools::install(sh, &[Tool::Helm])?;
    cmd!(sh, "helm package {CHART} --destination {dist}").run()?;
    Ok(dist.join(format!("phalanx-{VERSION}.tgz")))
}
