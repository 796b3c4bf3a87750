//! Machines on one Ethernet: network namespaces on a bridge. The test's own namespace has the
//! bridge, the clients and the target.

use std::{
    env,
    fs::File,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    process::{Child, Command, ExitStatus},
};

use phalanx_tests::{Node, gwnode, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// The port of the proxy on each machine.
pub(super) const PORT: u16 = 8080;
/// The option of `gwnode announcer` that allows the floating IPs of the tests.
pub(super) const ALLOW: &str = "--allow 192.0.2.96/28,2001:db8::100/124";
/// The capabilities of an announcer, as `setpriv` names them.
pub(super) const ANNOUNCER_CAPABILITIES: &str = "-all,+net_admin,+net_raw";

/// Runs a command that must succeed, and returns its output.
fn run(line: &str) -> Vec<u8> {
    let output = command(line).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    output.stdout
}

fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap());
    command.args(words);
    command
}

/// Creates the bridge, with the addresses 192.0.2.1 and `2001:db8::1`.
pub(super) fn create_bridge() {
    // Without a MAC address of its own, a bridge changes it when a port leaves.
    run("ip link add lan address 02:00:00:00:00:01 up type bridge");
    run("ip address add 192.0.2.1/24 dev lan");
    run("ip address add 2001:db8::1/64 dev lan nodad");
    // Clients never check a MAC address again, so only an announcement leads them to a new holder.
    for table in ["arp_cache", "ndisc_cache"] {
        run(&format!(
            "ip ntable change name {table} dev lan base_reachable 600000 delay_probe 600000"
        ));
    }
}

/// A network namespace with a port on the bridge. Its processes end with the PID namespace of the
/// test.
pub(super) struct Machine {
    number: u8,
    announcer: Option<Child>,
}

impl Machine {
    /// Creates a machine whose addresses end with this number.
    pub(super) fn create(number: u8) -> Self {
        let machine = Self {
            number,
            announcer: None,
        };
        let namespace = machine.path("net");
        let mac = machine.mac();
        File::create(&namespace).unwrap();

        let namespace = namespace.display();
        run(&format!("unshare --net={namespace} true"));
        let peer = format!("name eth0 address {mac} netns {namespace}");
        run(&format!(
            "ip link add port{number} master lan up type veth peer {peer}"
        ));
        machine.ip("link set lo up");
        machine.ip("link set eth0 up");
        machine.ip(&format!("address add {}/24 dev eth0", machine.ipv4()));
        machine.ip(&format!("address add {}/64 dev eth0 nodad", machine.ipv6()));
        machine
    }

    fn path(&self, extension: &str) -> PathBuf {
        env::temp_dir().join(format!("machine{}.{extension}", self.number))
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.path("socket")
    }

    pub(super) fn mac(&self) -> String {
        format!("02:00:00:00:00:{:02x}", self.number)
    }

    pub(super) fn ipv4(&self) -> IpAddr {
        Ipv4Addr::new(192, 0, 2, self.number).into()
    }

    fn ipv6(&self) -> IpAddr {
        Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, self.number.into()).into()
    }

    /// True if this is one of the two fixed addresses of the machine.
    pub(super) fn owns(&self, ip: IpAddr) -> bool {
        ip == self.ipv4() || ip == self.ipv6()
    }

    /// True if `ip address` lists this address.
    pub(super) fn has(&self, ip: IpAddr) -> bool {
        let listed: Value =
            serde_json::from_slice(&self.ip("-json address show dev eth0")).unwrap();
        let text = ip.to_string();
        listed[0]["addr_info"]
            .as_array()
            .unwrap()
            .iter()
            .any(|address| address["local"] == text)
    }

    /// Runs `ip` on the machine, and returns its output.
    pub(super) fn ip(&self, arguments: &str) -> Vec<u8> {
        run(&format!("{} ip {arguments}", self.nsenter()))
    }

    fn nsenter(&self) -> String {
        format!("nsenter --net={}", self.path("net").display())
    }

    /// Returns the words that run a program on the machine, with only these capabilities.
    fn prefix(&self, capabilities: &str) -> String {
        format!(
            "{} setpriv --inh-caps=-all --bounding-set={capabilities}",
            self.nsenter()
        )
    }

    /// Takes the port off the bridge. The machine keeps its carrier, so it can't notice.
    pub(super) fn unplug(&self) {
        run(&format!("ip link set port{} nomaster", self.number));
    }

    pub(super) fn plug_in(&self) {
        run(&format!("ip link set port{} master lan", self.number));
    }

    /// Creates the node of this machine, without starting it. It has no capabilities.
    pub(super) fn create_node(&self) -> Node {
        let mut node = Node::new(&gwnode(), self.path("data"), None);
        node.prefix = self.prefix("-all").split(' ').map(str::to_owned).collect();
        node.proxy = SocketAddr::from((Ipv6Addr::UNSPECIFIED, PORT));
        node.set_addresses((
            SocketAddr::new(self.ipv4(), 7000),
            SocketAddr::new(self.ipv4(), 9000),
        ));

        let settings = [
            ("PHALANX_NAME", format!("node{}", self.number)),
            ("PHALANX_ANNOUNCER", self.socket().display().to_string()),
            ("PHALANX_HTTP2_PLAIN", "on".to_owned()),
        ];
        node.environment = settings
            .map(|(name, value)| (name.to_owned(), value))
            .into();
        node
    }

    /// Returns a command that runs `gwnode announcer` on the machine.
    pub(super) fn announcer_command(&self, capabilities: &str, options: &str) -> Command {
        let mut announcer = command(&self.prefix(capabilities));
        announcer
            .arg(gwnode())
            .args(["announcer", "--socket"])
            .arg(self.socket());
        announcer.args(options.split_whitespace());
        announcer
    }

    /// Starts the announcer. It logs to the output of the test.
    pub(super) fn start_announcer(&mut self) {
        self.announcer = Some(
            self.announcer_command(ANNOUNCER_CAPABILITIES, ALLOW)
                .spawn()
                .unwrap(),
        );
    }

    pub(super) fn signal_announcer(&self, signal: Signal) {
        kill_process(Pid::from_child(self.announcer.as_ref().unwrap()), signal).unwrap();
    }

    /// Sends a signal to the announcer, and waits until it exits.
    pub(super) fn end_announcer(&mut self, signal: Signal) -> ExitStatus {
        self.signal_announcer(signal);
        let announcer = self.announcer.as_mut().unwrap();
        until("the announcer exits", || announcer.try_wait().unwrap())
    }
}
