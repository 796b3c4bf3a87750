//! The docker-compose project: its name, its folder, and a compose file that overrides parts of
//! `docker-compose.cluster.yml`.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::PathBuf,
    process::Command,
};

use phalanx_tests::{
    docker::{compose, docker, must, try_run},
    leftovers,
    node::free_port,
};
use serde_json::{Map, Value, json};

use super::{NetworkMode, NodeOptions, Options};

/// The port for other nodes, in the container.
const PEER_PORT: u16 = 7000;
/// The maximum length of a path of a Unix socket, in bytes (unix(7)).
const SOCKET_PATH_MAX: usize = 107;
/// The command that creates only the named services, from an image that exists.
const CREATE: [&str; 4] = ["up", "--no-start", "--no-deps", "--no-build"];
/// The command of users, without a build, which would need a registry.
pub(super) const UP: [&str; 3] = ["up", "--detach", "--no-build"];

/// The properties of a node that are known before its container exists.
pub(super) struct Plan {
    pub(super) name: String,
    pub(super) options: NodeOptions,
    pub(super) data: PathBuf,
    pub(super) proxy: SocketAddr,
    admin: SocketAddr,
    /// The address that other nodes use.
    pub(super) advertise: String,
    /// The address of the member through which it joins. `None` if it forms the cluster.
    pub(super) join: Option<String>,
}

/// The docker-compose project of a cluster.
pub(super) struct Project {
    pub(super) name: String,
    pub(super) dir: PathBuf,
    pub(super) image: String,
    environment: Map<String, Value>,
    origins: bool,
    pub(super) has_overrides: bool,
    /// The third number in the addresses of the nodes' network, `10.213.N.0/24`, and of the
    /// clients' network, `10.215.N.0/24`.
    net: u8,
    pub(super) plans: Vec<Plan>,
}

impl Project {
    /// Creates a project without nodes.
    pub(super) fn new(options: &Options) -> Self {
        let name = leftovers::name();
        let dir = leftovers::dir(&name);
        // Only this user may read the folder, because it contains keys.
        let made = fs::DirBuilder::new().mode(0o700).create(&dir);
        made.and_then(|()| fs::create_dir(dir.join("shared")))
            .unwrap_or_else(|error| panic!("make {}: {error}", dir.display()));

        let environment = options
            .environment
            .iter()
            .map(|(key, value)| (key.clone(), json!(value)));

        // Processes start with different networks, to avoid conflicts.
        let net = std::process::id().to_le_bytes()[0];
        Self {
            name,
            dir,
            image: options.image.clone(),
            environment: environment.collect(),
            origins: options.origins,
            has_overrides: options.has_overrides,
            net,
            plans: vec![],
        }
    }

    /// The address of this machine in the network between the nodes.
    pub(super) fn gateway(&self) -> IpAddr {
        Ipv4Addr::new(10, 213, self.net, 1).into()
    }

    /// The first three numbers of the addresses in the clients' network.
    pub(super) fn clients_net(&self) -> [u8; 3] {
        [10, 215, self.net]
    }

    /// The volume with the socket of a node's announcer.
    pub(super) fn announcer_volume(&self, index: usize) -> String {
        self.plans[index].name.replace("node", "announcer")
    }

    /// The user and group of the nodes. They own the folder, so that this process can use their
    /// sockets and remove their files.
    pub(super) fn owner(&self) -> (u32, u32) {
        let folder = fs::metadata(&self.dir).expect("the folder exists");
        (folder.uid(), folder.gid())
    }

    /// The address of a node in the network between the nodes.
    pub(super) fn address(&self, index: usize) -> SocketAddr {
        let last = u8::try_from(11 + index).expect("a handful of nodes");
        SocketAddr::from(([10, 213, self.net, last], PEER_PORT))
    }

    /// Plans a new node. It joins through the member `join`, or forms the cluster if that is
    /// `None`.
    pub(super) fn plan(
        &mut self,
        network: NetworkMode,
        options: NodeOptions,
        join: Option<String>,
    ) {
        let index = self.plans.len();
        let name = format!("node{}", index + 1);
        let data = options.data.clone().unwrap_or_else(|| self.dir.join(&name));
        let socket = data.join("admin.sock");
        let length = socket.as_os_str().len();
        assert!(
            length <= SOCKET_PATH_MAX,
            "{}: the path is too long for a socket",
            socket.display()
        );

        fs::create_dir_all(&data).unwrap_or_else(|error| panic!("{}: {error}", data.display()));
        let advertise = match network {
            // Only the relay listens at this address.
            NetworkMode::Relayed => SocketAddr::new(self.gateway(), free_port().port()).to_string(),
            NetworkMode::Direct => format!("{name}.peers:{PEER_PORT}"),
        };
        let proxy = free_port();
        let admin = free_port();
        self.plans.push(Plan {
            name,
            options,
            data,
            proxy,
            admin,
            advertise,
            join,
        });
    }

    /// Creates the networks and the containers, and tries other networks if one is in use. Without
    /// overrides, it also starts the containers.
    pub(super) fn create(&mut self) {
        for _ in 0..=u8::MAX {
            let mut command = self.compose();
            if self.has_overrides {
                self.write();
                command.args(CREATE).args(self.services());
            } else {
                command.args(UP);
            }
            match try_run(&mut command) {
                Ok(_) => return,
                Err(why) if why.contains("overlaps") => self.renumber(),
                Err(why) => panic!("{why}"),
            }
        }
        panic!("all networks 10.213.N.0/24 or 10.215.N.0/24 are in use: see `docker network ls`");
    }

    /// Starts the created containers.
    pub(super) fn start(&self) {
        let options = ["--no-recreate", "--no-deps"];
        must(self.compose().args(UP).args(options).args(self.services()));
    }

    /// The names of the services to start.
    fn services(&self) -> impl Iterator<Item = &str> {
        let origins = if self.origins {
            &["origin1", "origin2"][..]
        } else {
            &[]
        };
        self.plans
            .iter()
            .map(|plan| plan.name.as_str())
            .chain(origins.iter().copied())
    }

    fn renumber(&mut self) {
        // One of the two networks may have been created.
        must(self.compose().arg("down"));
        let before = format!("{}:", self.gateway());
        self.net = self.net.wrapping_add(1);
        let after = format!("{}:", self.gateway());
        for plan in &mut self.plans {
            plan.advertise = plan.advertise.replace(&before, &after);
            plan.join = plan.join.as_ref().map(|join| join.replace(&before, &after));
        }
    }

    /// Creates the container of a node without starting it, and returns the id of the container.
    pub(super) fn create_node(&self, index: usize) -> String {
        self.write();
        let name = &self.plans[index].name;
        must(self.compose().args(CREATE).arg(name));
        self.id(name)
    }

    /// Returns the id of the container of this service.
    pub(super) fn id(&self, service: &str) -> String {
        // docker-compose 1 does not list containers that have not been started.
        let filter = |label: &str, value: &str| format!("label=com.docker.compose.{label}={value}");
        let project = filter("project", &self.name);
        let service = filter("service", service);
        docker(&[
            "ps",
            "-aq",
            "--no-trunc",
            "--filter",
            &project,
            "--filter",
            &service,
        ])
    }

    /// Returns a docker-compose command for this project.
    pub(super) fn compose(&self) -> Command {
        let overrides = self.dir.join("overrides.json");
        let mut command = compose(
            &self.name,
            self.has_overrides.then_some(overrides.as_path()),
        );
        let [a, b, c] = self.clients_net();
        command
            .env("PHALANX_IMAGE", &self.image)
            .env("CLIENTS_NET", format!("{a}.{b}.{c}"));
        for (number, plan) in (1..).zip(&self.plans) {
            command.env(
                format!("NODE{number}_PROXY_PORT"),
                plan.proxy.port().to_string(),
            );
            command.env(
                format!("NODE{number}_ADMIN_PORT"),
                plan.admin.port().to_string(),
            );
        }
        command
    }

    /// The image of a node.
    pub(super) fn image(&self, index: usize) -> &str {
        self.plans[index]
            .options
            .image
            .as_ref()
            .unwrap_or(&self.image)
    }

    /// Writes the compose file with the overrides. It is JSON, which is valid YAML.
    fn write(&self) {
        let services = (0..self.plans.len())
            .map(|index| (self.plans[index].name.clone(), self.service(index)));
        let peers = json!({
            "internal": true,
            "ipam": {"config": [{"subnet": format!("10.213.{}.0/24", self.net)}]},
        });
        let volumes = (0..self.plans.len()).map(|index| (self.announcer_volume(index), json!({})));
        let file = json!({
            "services": services.collect::<Map<String, Value>>(),
            "networks": {"peers": peers},
            "volumes": volumes.collect::<Map<String, Value>>(),
        });
        let path = self.dir.join("overrides.json");
        fs::write(&path, file.to_string())
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }

    /// Returns the overrides for the service of a node.
    fn service(&self, index: usize) -> Value {
        let plan = &self.plans[index];
        let Plan {
            name,
            options,
            data,
            advertise,
            ..
        } = plan;
        let mut environment = json!({
            "PHALANX_DATA": "/data",
            "PHALANX_PROXY": "0.0.0.0:8080",
            "PHALANX_PEER": format!("0.0.0.0:{PEER_PORT}"),
            "PHALANX_ADMIN": "0.0.0.0:9000",
            "PHALANX_JOIN_TOKEN_FILE": "/shared/join-token",
            "PHALANX_ANNOUNCER": "/announcer/socket",
            "PHALANX_PROMOTE_AFTER": "1s",
            "PHALANX_INITIAL_CONFIG": "",
            "PHALANX_NAME": name,
            "PHALANX_ADVERTISE": advertise,
            "PHALANX_ADMIN_ADVERTISE": format!("{name}:9000"),
            "PHALANX_BOOTSTRAP": match &plan.join {
                _ if options.joins_manually => "none",
                Some(_) => "join",
                None => "init",
            },
            // Null removes the variable from the first compose file. The nodes there need it too
            // once they are wiped, because they join again then.
            "PHALANX_JOIN": plan.join.as_ref().filter(|_| !options.joins_manually),
        });
        let environment = environment
            .as_object_mut()
            .expect("the environment is an object");
        environment.extend(self.environment.clone());
        environment.extend(
            options
                .environment
                .iter()
                .map(|(key, value)| (key.clone(), json!(value))),
        );

        let (user, group) = self.owner();
        let mut service = json!({
            "image": self.image(index),
            "user": format!("{user}:{group}"),
            "hostname": name,
            "restart": "no",
            "stop_grace_period": "30s",
            "read_only": true,
            "cap_drop": ["ALL"],
            "security_opt": ["no-new-privileges:true"],
            "environment": environment,
            // docker starts a process in the container for each check, which needs more CPU time
            // than the node.
            "healthcheck": {"interval": "1h"},
            "networks": {
                "clients": {},
                "peers": {
                    "aliases": [format!("{name}.peers")],
                    "ipv4_address": self.address(index).ip(),
                },
            },
            "ports": [format!("{}:8080", plan.proxy), format!("{}:9000", plan.admin)],
            "volumes": [
                format!("{}:/data", data.display()),
                format!("{}:/shared", self.dir.join("shared").display()),
                format!("{}:/announcer:ro", self.announcer_volume(index)),
            ],
        });
        let service_object = service.as_object_mut().expect("the service is an object");
        service_object.extend(options.service.clone());
        service
    }
}
