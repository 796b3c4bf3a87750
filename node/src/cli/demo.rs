//! `gwnode demo`: runs three nodes on this machine, each in its own process, with two origins, some
//! routes and an API key.

mod greeter;
mod visitors;

use std::{
    fs::Permissions,
    net::{SocketAddr, TcpListener},
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use base::{
    command_line::shell_quote,
    contexts,
    file::{create_private, write_atomically},
};
use model::{
    Name,
    api::{
        Apply, ApplyRequest, ClusterStatus, CommonParameters, FilesRequest, GetCluster,
        InitCluster, InitRequest, IssueKey, JoinCluster, JoinRequest, KeyRequest, NoBody,
        Operation, PutSchema, WaitFor,
    },
};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tempfile::TempDir;

use crate::{
    cli::{local, origin, terminal},
    os::{context::Installed, data_dir},
};

const NODE_COUNT: u16 = 3;
/// Node n serves clients on this port plus n.
const PROXY_PORT_BASE: u16 = 8080;
/// The admin API of node n has this port plus n.
const ADMIN_PORT_BASE: u16 = 9080;
/// The peer port of node n is this port plus n.
const PEER_PORT_BASE: u16 = 7080;
/// The two origins use this port and the next one.
const ORIGIN_PORT: u16 = 7091;
/// The port of the gRPC service.
const GREETER_PORT: u16 = 7093;
/// Lines of a node's log that are shown if the demo fails.
const LOG_LINES: usize = 10;
/// The time limit for each step of the demo.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The time between two attempts of a step.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long the nodes may take to stop before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// The time between two checks whether a node has stopped.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The config of the demo.
const DOCUMENT: &str = include_str!("demo/config.yaml");

fn localhost(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// A node of the demo. Killed if the demo ends without stopping it.
struct Node {
    /// Counts from 1.
    number: u16,
    data_dir: PathBuf,
    child: Child,
}

impl Drop for Node {
    fn drop(&mut self) {
        // An error means that the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Fails early if a port of the demo is in use.
fn check_ports() -> anyhow::Result<()> {
    let mut ports: Vec<u16> = (1..=NODE_COUNT)
        .flat_map(|n| [PROXY_PORT_BASE + n, ADMIN_PORT_BASE + n, PEER_PORT_BASE + n])
        .collect();
    ports.extend([ORIGIN_PORT, ORIGIN_PORT + 1, GREETER_PORT]);
    for port in ports {
        // The listener is closed at once.
        TcpListener::bind(localhost(port)).with_context(|| {
            format!("the demo needs port {port} on 127.0.0.1, but another program uses it")
        })?;
    }
    Ok(())
}

/// Runs the demo until Ctrl-C.
pub(crate) async fn run(dir: Option<PathBuf>) -> anyhow::Result<()> {
    check_ports()?;

    // A temporary directory is removed even if the demo fails, because it contains the CA key.
    let (dir, temporary) = match dir {
        Some(dir) => {
            data_dir::make_private(&dir).with_context(|| format!("use {}", dir.display()))?;
            (dir, None)
        }
        None => {
            let temporary = create_temp_dir()?;
            (temporary.path().to_owned(), Some(temporary))
        }
    };

    // Dropping the set stops the origins.
    let mut origins = tokio::task::JoinSet::new();
    for (port, name) in [(ORIGIN_PORT, "origin-1"), (ORIGIN_PORT + 1, "origin-2")] {
        let listener = origin::bind(localhost(port)).await?;
        origins.spawn(origin::serve(name.to_owned(), listener));
    }
    origins.spawn(greeter::serve(origin::bind(localhost(GREETER_PORT)).await?));

    terminal::print(format_args!(
        "Starting three nodes; their data and logs are in {}",
        dir.display()
    ));
    let nodes: Vec<Node> = (1..=NODE_COUNT)
        .map(|number| start_node(number, &dir))
        .collect::<anyhow::Result<_>>()?;
    let result = tokio::select! {
        result = run_steps(&nodes, &dir) => result,
        () = crate::os::shutdown_signal() => Ok(()),
    };
    if result.is_err() && temporary.is_some() {
        for node in &nodes {
            print_end_of_log(node);
        }
    }

    terminal::print("\nStopping.");
    let stopped = stop_nodes(nodes).await;
    result.and(stopped)
}

/// Creates a private directory with a random name, so that other users can't guess the name or
/// create it first.
fn create_temp_dir() -> anyhow::Result<TempDir> {
    let private = Permissions::from_mode(0o700);
    tempfile::Builder::new()
        .prefix("phalanx-demo-")
        .permissions(private)
        .tempdir()
        .context("create a temporary directory")
}

/// Prints the end of a node's log to show why the demo failed, before its directory is removed.
fn print_end_of_log(node: &Node) {
    let log = std::fs::read_to_string(node.data_dir.with_extension("log")).unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    let last = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
    terminal::print(format_args!(
        "\nThe end of the log of node{}:\n{last}",
        node.number
    ));
}

fn start_node(number: u16, dir: &Path) -> anyhow::Result<Node> {
    let data_dir = dir.join(format!("node{number}"));
    let log =
        create_private(&dir.join(format!("node{number}.log"))).context("make a node's log")?;
    let child = Command::new(std::env::current_exe().context("find this binary")?)
        .arg("run")
        .args(["--name", &format!("node{number}")])
        .args(["--promote-after", "1s"])
        .args(["--workers", "1"])
        .args(["--proxy", &localhost(PROXY_PORT_BASE + number).to_string()])
        .args(["--admin", &localhost(ADMIN_PORT_BASE + number).to_string()])
        .args(["--peer", &localhost(PEER_PORT_BASE + number).to_string()])
        .arg("--data")
        .arg(&data_dir)
        .env_remove("PHALANX_SETTINGS")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        // Ctrl-C must only reach the demo, which then stops its nodes in order.
        .process_group(0)
        .spawn()
        .context("start a node")?;
    Ok(Node {
        number,
        data_dir,
        child,
    })
}

/// Repeats a request until it succeeds, for at most [`STEP_TIMEOUT`].
async fn request_until_success<O: Operation<Response: DeserializeOwned>>(
    node: &Node,
    operation: &O,
    body: &O::Body,
    common: &CommonParameters,
) -> anyhow::Result<O::Response> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        let error = match local::ask(&node.data_dir, operation, body, common).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        if Instant::now() > deadline {
            let path = O::declaration().path;
            let log = node.data_dir.with_extension("log");
            return Err(error.context(format!(
                "node{}: {path}; its log is {}",
                node.number,
                log.display()
            )));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// The demo state that persists between runs.
#[derive(Serialize, Deserialize)]
struct DemoState {
    #[serde(flatten)]
    context: contexts::Context,
    /// The API key that was issued; `None` until the first start is finished.
    #[serde(default)]
    key: Option<String>,
}

impl DemoState {
    fn read(file: &Path) -> anyhow::Result<Self> {
        let context = || {
            format!(
                "read {}, which the demo's first run in this directory wrote",
                file.display()
            )
        };
        let text = std::fs::read(file).with_context(context)?;
        serde_json::from_slice(&text).with_context(context)
    }

    fn write(&self, file: &Path) -> anyhow::Result<()> {
        let text = serde_json::to_vec(self).context("write down the admin token")?;
        write_atomically(file, &text).with_context(|| format!("write {}", file.display()))
    }
}

/// Sets up the cluster unless an earlier run did, prints the instructions, and sends sample
/// traffic.
async fn run_steps(nodes: &[Node], dir: &Path) -> anyhow::Result<()> {
    let [first, others @ ..] = nodes else {
        bail!("the demo has no nodes")
    };
    let defaults = CommonParameters::default();
    let status = local::ask(&first.data_dir, &GetCluster {}, &NoBody, &defaults).await;
    // A node that is still starting does not answer, so also look at its data directory.
    let has_cluster = status.is_ok() || first.data_dir.join("identity.json").exists();
    let state_file = dir.join("context.json");
    if !has_cluster {
        form_cluster(first, others, &state_file).await?;
    }

    let mut stored = DemoState::read(&state_file)?;
    // Named, so that the context stays installed for as long as the demo runs.
    let installed =
        contexts::path().and_then(|path| Installed::new(&path, "demo", stored.context.clone()));
    if let Err(error) = &installed {
        terminal::print(format_args!(
            "the context for gwctl was not stored: {error:#}"
        ));
    }

    let status = wait_for_voters(first, dir).await?;

    // Later starts leave the routes as the user changed them.
    let key = match stored.key.clone() {
        Some(key) => key,
        None => {
            let key = create_routes_and_key(first).await?;
            stored.key = Some(key.clone());
            stored.write(&state_file)?;
            key
        }
    };
    let leader_index = status
        .members
        .iter()
        .position(|member| Some(member.id) == status.leader)
        .unwrap_or(0);
    print_instructions(nodes, leader_index, &key)?;

    let proxies: Vec<SocketAddr> = nodes
        .iter()
        .map(|node| localhost(PROXY_PORT_BASE + node.number))
        .collect();
    visitors::visit(&proxies, &key).await;
    Ok(())
}

/// Forms a cluster on `first`, stores its admin token in `file`, and lets the other nodes join.
async fn form_cluster(first: &Node, others: &[Node], file: &Path) -> anyhow::Result<()> {
    let defaults = CommonParameters::default();
    let request = InitRequest { advertise: None };
    let formed = request_until_success(first, &InitCluster {}, &request, &defaults).await?;

    let addresses = (1..=NODE_COUNT)
        .map(|number| localhost(ADMIN_PORT_BASE + number).to_string())
        .collect();
    let context = contexts::Context {
        addresses,
        token: formed.admin_token,
        ca: formed.ca_certificate,
        socket: None,
    };
    DemoState { context, key: None }.write(file)?;

    let request = JoinRequest {
        address: formed.join_address,
        token: formed.join_token,
        advertise: None,
    };
    for node in others {
        request_until_success(node, &JoinCluster {}, &request, &defaults).await?;
    }
    Ok(())
}

/// Waits until the cluster tolerates the failure of a node. `dir` has the logs of the nodes.
async fn wait_for_voters(node: &Node, dir: &Path) -> anyhow::Result<ClusterStatus> {
    let defaults = CommonParameters::default();
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        let status = request_until_success(node, &GetCluster {}, &NoBody, &defaults).await?;
        if status.tolerates >= 1 {
            return Ok(status);
        }
        if Instant::now() > deadline {
            bail!(
                "the nodes did not form a cluster in time. Their logs are in {}",
                dir.display()
            );
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Creates the demo's routes and an API key, which is returned.
async fn create_routes_and_key(node: &Node) -> anyhow::Result<String> {
    let files = FilesRequest {
        files: [(greeter::FILE.to_owned(), greeter::PROTO.to_owned())].into(),
    };
    let schema = PutSchema {
        name: Name::new("demo-greeter").context("a name")?,
        skip_unsupported: None,
        dry_run: None,
    };
    request_until_success(node, &schema, &files, &CommonParameters::default()).await?;

    let apply = ApplyRequest {
        document: DOCUMENT.to_owned(),
        prune: false,
        keep: Vec::new(),
        dry_run: false,
        versions: Vec::new(),
    };
    let wait_for_all = CommonParameters {
        wait: Some(WaitFor::All),
        ..CommonParameters::default()
    };
    let common = CommonParameters {
        message: Some("the routes of the demo".to_owned()),
        ..wait_for_all.clone()
    };
    request_until_success(node, &Apply {}, &apply, &common).await?;

    let consumer = Name::new("alice").context("a name")?;
    let request = KeyRequest {
        consumer,
        label: "demo".to_owned(),
        ttl: None,
        import: None,
        verbatim: false,
    };
    let issued = request_until_success(node, &IssueKey {}, &request, &wait_for_all).await?;
    Ok(issued.key)
}

fn print_instructions(nodes: &[Node], leader_index: usize, key: &str) -> anyhow::Result<()> {
    let gwctl = std::env::current_exe()
        .context("find this binary")?
        .with_file_name("gwctl");
    let is_built = gwctl.exists();
    let gwctl = if is_built {
        shell_quote(gwctl)
    } else {
        "cargo run --bin gwctl --".to_owned()
    };

    terminal::print("\nA cluster of three, which tolerates one failure:");
    for (index, node) in nodes.iter().enumerate() {
        terminal::print(format_args!(
            "  node{n}   http://127.0.0.1:{proxy}   admin 127.0.0.1:{admin}   process {pid}{leads}",
            n = node.number,
            proxy = PROXY_PORT_BASE + node.number,
            admin = ADMIN_PORT_BASE + node.number,
            pid = node.child.id(),
            leads = if index == leader_index {
                "   leader"
            } else {
                ""
            },
        ));
    }

    terminal::print(format_args!(
        "\n\
         Try these in another terminal:\n\n\
         1. Open the console, which shows the traffic that the demo sends:\n   \
         {gwctl} console\n\
         2. Send a request:\n   \
         curl -i http://127.0.0.1:8081/orders/7\n\
         3. Use an API key on another node:\n   \
         curl -i -H 'x-api-key: {key}' http://127.0.0.1:8082/private\n\
         4. Break a route, and the cluster reverts the change within about 15 s:\n   \
         {gwctl} route set orders --add policies=demo-machines --guard 1m\n\
         5. Kill the leader, and the other nodes continue to serve:\n   \
         kill -9 {pid}; curl -i http://127.0.0.1:{survivor_port}/hello\n",
        pid = nodes.get(leader_index).map_or(0, |node| node.child.id()),
        // Node 2, unless it is the leader. Indexes count from 0, and nodes from 1.
        survivor_port = if leader_index == 1 {
            PROXY_PORT_BASE + 3
        } else {
            PROXY_PORT_BASE + 2
        },
    ));
    if !is_built {
        terminal::print("The first command compiles gwctl, which takes a minute or two.");
    }
    terminal::print(
        "docs/start/demo.md has more to try: the cache, the firewall, gRPC and a canary release.\n\
         Ctrl-C ends it.",
    );
    Ok(())
}

/// Sends SIGTERM to the nodes and waits for them. Dropping `nodes` kills any node that still runs.
async fn stop_nodes(mut nodes: Vec<Node>) -> anyhow::Result<()> {
    for node in &mut nodes {
        let exit_status = node.child.try_wait().context("look after a node")?;
        if exit_status.is_none() {
            kill_process(Pid::from_child(&node.child), Signal::TERM)
                .context("signal a node to stop")?;
        }
    }

    let deadline = Instant::now() + STOP_TIMEOUT;
    for node in &mut nodes {
        while node.child.try_wait().context("wait for a node")?.is_none()
            && Instant::now() < deadline
        {
            tokio::time::sleep(STOP_POLL_INTERVAL).await;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_temporary_folder_is_new_and_private() {
        let one = create_temp_dir().unwrap();
        let other = create_temp_dir().unwrap();
        let one = one.path();
        let other = other.path();
        assert_ne!(one, other);
        assert_eq!(
            std::fs::metadata(one).unwrap().permissions().mode() & 0o777,
            0o700
        );

        let log = one.join("node1.log");
        std::fs::write(&log, "").unwrap();
        std::fs::set_permissions(&log, PermissionsExt::from_mode(0o644)).unwrap();
        create_private(&log).unwrap();
        assert_eq!(
            std::fs::metadata(&log).unwrap().permissions().mode() & 0o777,
            0o600
        );
    }

    #[test]
    fn the_config_causes_no_warnings() {
        let mut config = model::Config::default();
        let change = model::document::Document::read(DOCUMENT)
            .unwrap()
            .change(&config);
        config.apply(&change);
        let warnings = gateway_check::warnings(
            &gateway_proxy::CompiledConfig::new(policies_standard::standard()),
            &config,
            &change.ops,
        );
        assert_eq!(warnings, Vec::<String>::new());
    }
}
