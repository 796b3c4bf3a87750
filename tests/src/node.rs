//! Runs a node as a process.

use std::{
    collections::BTreeMap,
    fs::File,
    net::{SocketAddr, TcpListener, UdpSocket},
    ops::Range,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{self as unix, UnixListener},
    },
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Output, Stdio},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
};

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use serde_json::Value;

use crate::{Admin, links::Links, until};

/// Returns a loopback address whose port is free for TCP and UDP, and that no other test gets. The
/// port is outside the range that Linux uses for outgoing connections, so that it stays free while
/// a node restarts.
pub fn free_port() -> SocketAddr {
    static RESERVED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        let Some(port) = reserved.next() else {
            *reserved = reserve_ports();
            continue;
        };
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        if TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok() {
            return address;
        }
    }
}

/// Reserves a block of ports against other test processes, until this process ends. The lock is an
/// abstract Unix socket, which belongs to the network namespace like the ports.
fn reserve_ports() -> Range<u16> {
    const BLOCK: u16 = 100;
    let lock = |first: u16| {
        let name = unix::SocketAddr::from_abstract_name(format!("phalanx-test-ports-{first}"));
        UnixListener::bind_addr(&name.ok()?)
            .ok()
            .map(|lock| (first, lock))
    };

    // The start varies, so that a new test rarely gets the ports of a test that has just ended.
    let blocks = (20_000..32_000).step_by(BLOCK.into());
    let count = blocks.len();
    let mut blocks = blocks
        .cycle()
        .skip(std::process::id() as usize % count)
        .take(count);
    let (first, lock) = blocks.find_map(lock).expect("a block of ports is free");
    std::mem::forget(lock);
    first..first + BLOCK
}

/// Raises the soft limit of open files. It is often 1,024, and all tests of a process share it.
fn raise_open_files_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    setrlimit(Resource::Nofile, raised).expect("raise the limit of open files");
}

/// A node process. Dropping this kills it.
pub struct Node {
    /// The address of the proxy.
    pub proxy: SocketAddr,
    /// The address that other nodes use.
    pub peer: SocketAddr,
    /// The address of the admin API with TLS.
    pub admin_tls: SocketAddr,
    /// The client of its admin socket.
    pub admin: Admin,
    /// The data directory.
    pub data: PathBuf,
    /// Environment variables. Changes take effect at the next start.
    pub environment: BTreeMap<String, String>,
    /// The path of `gwnode`. Changes take effect at the next start.
    pub program: PathBuf,
    /// The number of workers. Changes take effect at the next start.
    pub workers: usize,
    /// The words before the path of `gwnode` in its command, such as `nsenter` with its options.
    /// That program must replace itself with the node, so that signals reach the node.
    pub prefix: Vec<String>,
    /// The command of `gwnode`, with its own options. Changes take effect at the next start.
    pub subcommand: Vec<String>,
    listens: SocketAddr,
    child: Option<Child>,
    pid: Arc<AtomicU32>,
}

impl Node {
    /// Creates a node with this data directory, without starting it. With `links`, other nodes
    /// reach it through a relay.
    pub fn new(program: &Path, data: PathBuf, links: Option<&Links>) -> Self {
        raise_open_files_limit();

        let proxy = free_port();
        let listens = free_port();
        let admin_tls = free_port();
        let admin = Admin::at(&data);
        let pid = Arc::<AtomicU32>::default();
        let peer = links.map_or(listens, |links| {
            links.add_relay(
                SocketAddr::from(([127, 0, 0, 1], 0)),
                listens,
                Some(pid.clone()),
            )
        });
        let program = program.to_owned();
        let environment = BTreeMap::new();
        Self {
            proxy,
            peer,
            admin_tls,
            admin,
            data,
            environment,
            program,
            workers: 1,
            prefix: Vec::new(),
            subcommand: vec!["run".to_owned()],
            listens,
            child: None,
            pid,
        }
    }

    /// The addresses for other nodes and for the admin API.
    pub fn addresses(&self) -> (SocketAddr, SocketAddr) {
        (self.listens, self.admin_tls)
    }

    /// Changes the addresses for other nodes and for the admin API at the next start. Not for nodes
    /// with links.
    pub fn set_addresses(&mut self, (peer, admin_tls): (SocketAddr, SocketAddr)) {
        self.listens = peer;
        self.peer = peer;
        self.admin_tls = admin_tls;
    }

    /// Selects new free ports for other nodes and for the admin API at the next start. Not for
    /// nodes with links.
    pub fn change_ports(&mut self) {
        self.set_addresses((free_port(), free_port()));
    }

    /// Creates a node with other addresses and a copy of this node's data. Neither node is running
    /// afterwards.
    pub fn copy_to(&self, data: PathBuf) -> Self {
        let copied = Command::new("cp")
            .arg("-a")
            .arg(&self.data)
            .arg(&data)
            .status();
        assert!(
            copied.is_ok_and(|copied| copied.success()),
            "copying {} failed",
            self.data.display()
        );
        Self::new(&self.program, data, None)
    }

    /// Runs the node under strace with these options, from the next start.
    pub fn use_strace(&mut self, options: &[&str]) {
        // With `--daemonize`, the child process is the node itself.
        let words = ["strace", "--daemonize", "--follow-forks"]
            .iter()
            .chain(options);
        self.prefix = words.map(|word| (*word).to_owned()).collect();
    }

    fn command(&self) -> Command {
        let Some((first, options)) = self.prefix.split_first() else {
            return Command::new(&self.program);
        };
        let mut command = Command::new(first);
        command.args(options).arg(&self.program);
        command
    }

    fn spawn(&self) -> Child {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log())
            .expect("the log can be written");
        let child = self
            .command()
            .args(&self.subcommand)
            .args([
                "--workers",
                &self.workers.to_string(),
                "--grace",
                "20s",
                "--data",
            ])
            .arg(&self.data)
            .args([
                "--proxy",
                &self.proxy.to_string(),
                "--admin",
                &self.admin_tls.to_string(),
            ])
            .args([
                "--peer",
                &self.listens.to_string(),
                "--advertise",
                &self.peer.to_string(),
            ])
            .env("PHALANX_PROMOTE_AFTER", "200ms")
            .envs(&self.environment)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("gwnode starts");
        self.pid.store(child.id(), Ordering::Relaxed);
        child
    }

    fn log(&self) -> PathBuf {
        self.data.with_extension("log")
    }

    /// Returns the log of the node. It is empty if a test has replaced the file with a pipe.
    pub fn log_text(&self) -> String {
        let file = Some(self.log()).filter(|log| log.is_file());
        file.and_then(|log| std::fs::read_to_string(log).ok())
            .unwrap_or_default()
    }

    /// Runs `gwnode restore` with a backup, or with the data directory of a member. The node must
    /// not have been started before.
    pub fn restore(&self, source: &Path) -> Output {
        self.restore_with(source, &[])
    }

    /// Like [`Node::restore`], with more options.
    pub fn restore_with(&self, source: &Path, options: &[&str]) -> Output {
        Command::new(&self.program)
            .arg("restore")
            .arg(source)
            .arg("--data")
            .arg(&self.data)
            .args([
                "--peer",
                &self.listens.to_string(),
                "--advertise",
                &self.peer.to_string(),
            ])
            .args(["--admin", &self.admin_tls.to_string()])
            .args(options)
            .output()
            .expect("gwnode runs")
    }

    /// Starts the node, and waits until its admin socket responds.
    pub fn start(&mut self) {
        let started = self.try_start();
        assert!(
            started.is_ok(),
            "the node ended: {started:?}\n{}",
            self.log_text()
        );
    }

    /// Starts the node, and waits until its admin socket responds or the process exits.
    ///
    /// # Errors
    /// Returns the exit status if the process exited.
    pub fn try_start(&mut self) -> Result<(), ExitStatus> {
        let mut child = self.spawn();
        until(
            "the admin socket responds or the node exits",
            || match child.try_wait() {
                Ok(Some(ended)) => Some(Err(ended)),
                _ => self
                    .admin
                    .ask("GET", "/healthz", &Value::Null)
                    .ok()
                    .map(|_| Ok(())),
            },
        )?;
        self.child = Some(child);
        Ok(())
    }

    /// Starts the node without waiting for it.
    pub fn start_in_background(&mut self) {
        self.child = Some(self.spawn());
    }

    /// Returns the process id, or `None` if the node was stopped.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Starts the node, and waits until it exits by itself.
    pub fn run_until_exit(&mut self) -> ExitStatus {
        self.spawn().wait().expect("wait for the process")
    }

    /// Kills the node with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Requests a graceful shutdown with SIGTERM.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Sends SIGHUP, after which the node opens its access log again.
    pub fn hang_up(&self) {
        self.signal(Signal::HUP);
    }

    /// Pauses the node with SIGSTOP. Its connections stay open.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
    }

    /// Resumes a paused node.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("the node runs");
        kill_process(Pid::from_child(child), signal).expect("send a signal to the node");
    }

    /// Requests a graceful shutdown with SIGTERM, and waits for it.
    pub fn stop(&mut self) -> ExitStatus {
        self.terminate();
        self.wait_for_exit()
    }

    /// Waits until the process exits.
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        let child = self.child.as_mut().expect("the node runs");
        let status = until("the node exits", || {
            child.try_wait().expect("wait for the process")
        });
        self.child = None;
        status
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.log_text();
            let lines: Vec<&str> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(40)..];
            eprintln!(
                "--- the end of {}\n{}",
                self.log().display(),
                last.join("\n")
            );
        }
    }
}
