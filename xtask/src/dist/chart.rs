//! Checks of the Helm chart that need no containers. `tests/dist/chart` runs the chart's pods.

use anyhow::{Result, ensure};
use xshell::{Shell, cmd};

use crate::tools::{self, Tool};

const CHART: &str = "deploy/helm/phalanx";

/// Values that differ from the defaults, with a setting of each YAML type.
const VALUES: &str = "
replicas: 5
service: {type: ClusterIP}
storage: {class: fast}
existingSecret: mine
settings:
  trusted_proxies: [10.0.0.0/8, 192.168.0.0/16]
  rate_limit_keys: 1000000
  http2_plain: on
  shutdown_delay: 9s
  cluster_size: null
  access_log: null
";

/// How often each string must occur when the chart is rendered with [`VALUES`].
const EXPECTED: [(usize, &str); 8] = [
    (1, r#"PHALANX_TRUSTED_PROXIES, value: "10.0.0.0/8,192.168.0.0/16""#),
    (1, r#"PHALANX_RATE_LIMIT_KEYS, value: "1000000""#),
    (1, r#"PHALANX_HTTP2_PLAIN, value: "on""#),
    (1, "PHALANX_SHUTDOWN_DELAY"),
    (1, r#"PHALANX_CLUSTER_SIZE, value: "5""#),
    (0, "PHALANX_ACCESS_LOG"),
    (1, "secretName: mine"),
    (0, "kind: Secret"),
];

/// Lints the chart, validates its objects against the schemas of Kubernetes, and checks that values
/// reach the objects. Installs the tools that it needs.
pub(crate) fn check_chart(sh: &Shell) -> Result<()> {
    tools::install(sh, &[Tool::Helm, Tool::Python])?;
    cmd!(sh, "helm lint --quiet --strict {CHART}").run()?;

    let render = || cmd!(sh, "helm template shop {CHART} --namespace gateways");
    let changed = render().args(["--values", "-"]).stdin(VALUES).read()?;
    let temporary = sh.create_temp_dir()?;
    let folder = temporary.path();
    sh.write_file(folder.join("default.yaml"), render().read()?)?;
    sh.write_file(folder.join("changed.yaml"), &changed)?;
    cmd!(sh, "kubernetes-validate --strict {folder}/default.yaml {folder}/changed.yaml").run()?;

    for (expected, text) in EXPECTED {
        let found = changed.matches(text).count();
        ensure!(found == expected, "the rendered chart has `{text}` {found} times instead of {expected}");
    }
    let short_secret = render().args(["--set", "joinSecret=short"]).ignore_status().output()?;
    ensure!(!short_secret.status.success(), "the chart accepts a short join secret");
    Ok(())
}
