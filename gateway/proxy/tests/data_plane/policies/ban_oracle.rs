//! The oracle of bans: generated clients and bans, against a reference that only counts.
//!
//! The reference reads no header and no response. It knows who sends each request, and what the
//! request gets without a ban. No window ends during a test, so time does not matter.
//!
//! Clients are honest or guess, also behind shared addresses and proxies, and with forged headers.
//! `cargo xtask long oracles` gives the oracle new seeds.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use base::cidr::Cidr;
use base64::{Engine, engine::general_purpose::STANDARD};
use model::{Config, Kind, config::Secrets};
use proptest::{prelude::*, sample::Index};
use serde_json::{Value, json};
use tokio::{io::BufReader, net::TcpSocket};

use crate::{
    auth::any_of::{PEPPER, issued_key, key_of},
    support::{
        Client, Origin, ReceivedResponse, TestGateway, header, ok, settings, start_config, with,
        with_timeout,
    },
};

/// The trusted proxy that connects to the gateway.
const NEAR_PROXY: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);
/// A trusted proxy in front of [`NEAR_PROXY`].
const FAR_PROXY: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const OFFICE: Network = Network::ProxiedV4(0);
const STATUSES: [u16; 3] = [401, 403, 404];
const REASONS: [&str; 5] = [
    "password_wrong",
    "key_unknown",
    "key_malformed",
    "key_missing",
    "attack_found",
];

/// An IPv4 address or an IPv6 /64. Its clients share a count, and neighbours don't.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Network {
    Direct(u8),
    ProxiedV4(u8),
    ProxiedV6(u8),
}

impl Network {
    /// Returns an address of the network. Only IPv6 has room for `host`.
    fn address(self, host: u64) -> IpAddr {
        match self {
            Self::Direct(number) => Ipv4Addr::new(127, 0, 0, 2 + number).into(),
            Self::ProxiedV4(number) => Ipv4Addr::new(198, 51, 100, 2 + number).into(),
            Self::ProxiedV6(number) => {
                let prefix = Ipv6Addr::new(0x2001, 0xdb8, 0, number.into(), 0, 0, 0, 0);
                Ipv6Addr::from_bits(prefix.to_bits() | u128::from(host)).into()
            }
        }
    }
}

/// What a request tries. The gateway checks passwords and keys, except those for the app.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Password,
    WrongPassword,
    NoPassword,
    Key,
    UnknownKey,
    MalformedKey,
    Search,
    Attack,
    MissingPage,
    AppPassword,
    AppWrongPassword,
    AppNoPassword,
    AppForbiddenPage,
}

impl Action {
    fn path(self) -> &'static str {
        match self {
            Self::Password | Self::WrongPassword | Self::NoPassword => "/basic",
            Self::Key | Self::UnknownKey | Self::MalformedKey => "/keys",
            Self::Search => "/search?q=pen",
            Self::Attack => "/search?q=%3Cscript%3E",
            Self::MissingPage => "/missing",
            Self::AppPassword | Self::AppWrongPassword | Self::AppNoPassword => "/app/login",
            Self::AppForbiddenPage => "/app/admin",
        }
    }

    /// Returns the header line with the credential.
    fn credential(self) -> Option<String> {
        let basic = |login: &str| Some(format!("Authorization: Basic {}", STANDARD.encode(login)));
        let key = |key: &str| Some(format!("X-Api-Key: {key}"));
        match self {
            Self::Password | Self::AppPassword | Self::AppForbiddenPage => basic("ann:right"),
            Self::WrongPassword | Self::AppWrongPassword => basic("ann:wrong"),
            Self::Key => key(&issued_key(1)),
            Self::UnknownKey => key(&issued_key(2)),
            Self::MalformedKey => key(&issued_key(1)[..20]),
            _ => None,
        }
    }

    /// Returns the status without a ban.
    fn status(self) -> u16 {
        match self {
            Self::Password | Self::Key | Self::Search | Self::AppPassword => 200,
            Self::Attack | Self::AppForbiddenPage => 403,
            Self::MissingPage => 404,
            _ => 401,
        }
    }

    /// Returns the only item of `failures` that can count the request: its reason, or else its
    /// status.
    fn item(self) -> Value {
        match self {
            Self::WrongPassword => json!("password_wrong"),
            Self::NoPassword => json!("key_missing"),
            Self::UnknownKey => json!("key_unknown"),
            Self::MalformedKey => json!("key_malformed"),
            Self::Attack => json!("attack_found"),
            _ => json!(self.status()),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cost {
    Fixed(u32),
    FreeForOffice,
    /// This cost reads a header, so the ban runs after authentication, and is only for the app.
    FreeWithoutPassword,
}

#[derive(Debug, Clone)]
struct Ban {
    failures: Vec<Value>,
    hourly: u32,
    daily: Option<u32>,
    cost: Cost,
    is_shadow: bool,
    has_error_pages: bool,
}

impl Ban {
    fn policy(&self) -> Value {
        let free_if = |condition: &str| {
            let value = format!("{condition} ? 0 : 1");
            json!({"expression": {"value": value, "max": 1}})
        };
        let cost = match self.cost {
            Cost::Fixed(cost) => json!(cost),
            Cost::FreeForOffice => free_if(&format!("request.address == '{}'", OFFICE.address(0))),
            Cost::FreeWithoutPassword => free_if("!('authorization' in request.headers)"),
        };
        let mut policy = json!({
            "type": "rate-limit",
            "by": "address",
            "failures": self.failures,
            "limits": {"short": {"requests": self.hourly, "per": "1h"}},
            "cost": cost,
            "shadow": self.is_shadow,
        });
        if let Some(daily) = self.daily {
            policy["limits"]["long"] = json!({"requests": daily, "per": "1d"});
        }
        policy
    }
}

#[derive(Debug, Clone, Copy)]
struct Request {
    network: Network,
    host: u64,
    passes_far_proxy: bool,
    /// The address that the client itself writes into `X-Forwarded-For`.
    forged: Option<IpAddr>,
    action: Action,
}

impl Request {
    fn peer(&self) -> IpAddr {
        match self.network {
            Network::Direct(_) => self.network.address(self.host),
            Network::ProxiedV4(_) | Network::ProxiedV6(_) => NEAR_PROXY.into(),
        }
    }

    fn encode(&self) -> String {
        let mut hops = Vec::from_iter(self.forged);
        if self.peer() == IpAddr::V4(NEAR_PROXY) {
            hops.push(self.network.address(self.host));
            if self.passes_far_proxy {
                hops.push(FAR_PROXY.into());
            }
        }

        let mut lines = vec![format!("GET {} HTTP/1.1", self.action.path())];
        lines.extend(["Host: shop.example", "Accept: text/html"].map(str::to_owned));
        lines.extend(self.action.credential());
        if !hops.is_empty() {
            let hops: Vec<String> = hops.iter().map(IpAddr::to_string).collect();
            lines.push(format!("X-Forwarded-For: {}", hops.join(", ")));
        }
        lines.join("\r\n") + "\r\n\r\n"
    }
}

/// The reference. Returns for each request whether its client is banned.
fn find_banned(ban: &Ban, requests: &[Request]) -> Vec<bool> {
    let limit = ban.hourly.min(ban.daily.unwrap_or(u32::MAX));
    let mut counts = HashMap::<Network, u32>::new();
    let mut verdicts = Vec::new();
    for request in requests {
        let action = request.action;
        let cost = match ban.cost {
            Cost::Fixed(cost) => cost,
            Cost::FreeForOffice => u32::from(request.network != OFFICE),
            Cost::FreeWithoutPassword => {
                u32::from(action.path().starts_with("/app") && action != Action::AppNoPassword)
            }
        };

        let count = counts.entry(request.network).or_default();
        let is_banned = cost > 0 && *count + cost > limit;
        if !is_banned && ban.failures.contains(&action.item()) {
            *count += cost;
        }
        verdicts.push(is_banned);
    }
    verdicts
}

/// Starts a target that checks passwords itself.
async fn start_app() -> Origin {
    let right = format!("Basic {}", STANDARD.encode("ann:right"));
    Origin::with_response(move |request| {
        let refusal = |status: u16| format!("HTTP/1.1 {status} No\r\nContent-Length: 0\r\n\r\n");
        if header(&request.head, "authorization") != Some(right.as_str()) {
            refusal(401)
        } else if request.head.starts_with("GET /app/admin ") {
            refusal(403)
        } else {
            ok("hello")
        }
    })
    .await
}

fn start_gateway(ban: &Ban, app: &Origin) -> TestGateway {
    let route = |name: &str| {
        let matches = json!([{"path": {"prefix": format!("/{name}")}}]);
        json!({"match": matches, "policies": [name], "respond": {"status": 200}})
    };
    let upstream = json!({"targets": [{"address": app.address.to_string()}]});
    let app_route = json!({"match": [{"path": {"prefix": "/app"}}], "upstream": "app"});
    let basic = json!({"type": "basic", "users": {"secret": "users"}});
    let waf = json!({"type": "waf", "shadow": false});
    let pages = json!({"type": "error-pages", "of": "all", "pages": {"4xx": {"html": "Sorry"}}});

    let mut requirement = json!({"policies": ["ban"]});
    if ban.has_error_pages {
        requirement["policies"] = json!(["ban", "pages"]);
    }
    if ban.cost == Cost::FreeWithoutPassword {
        requirement["for"] = json!(["/app"]);
    }

    let objects = [
        (Kind::Secret, "users", json!({"value": "ann:right"})),
        (Kind::Consumer, "acme", json!({})),
        (Kind::Key, "k1", key_of("acme", &issued_key(1))),
        (Kind::Upstream, "app", upstream),
        (Kind::Policy, "ban", ban.policy()),
        (Kind::Policy, "basic", basic),
        (Kind::Policy, "keys", json!({"type": "api-key"})),
        (Kind::Policy, "search", waf),
        (Kind::Policy, "pages", pages),
        (Kind::Requirement, "baseline", requirement),
        (Kind::Route, "basic", route("basic")),
        (Kind::Route, "keys", route("keys")),
        (Kind::Route, "search", route("search")),
        (Kind::Route, "app", app_route),
        (Kind::Route, "rest", json!({"respond": {"status": 404}})),
    ];
    let mut config = with(&Config::default(), &objects);
    config.cluster_secrets = Some(Arc::new(Secrets::single(PEPPER)));

    let mut settings = settings();
    let proxies = [NEAR_PROXY, FAR_PROXY].map(|proxy| Cidr::from(IpAddr::V4(proxy)));
    settings.options.trusted_proxies = proxies.to_vec();
    start_config(settings, config)
}

/// Sends a request on the connection of its peer. So the clients of a proxy share one.
async fn send(
    gateway: &TestGateway,
    connections: &mut HashMap<IpAddr, Client>,
    request: &Request,
) -> ReceivedResponse {
    let peer = request.peer();
    let mut client = match connections.remove(&peer) {
        Some(client) => client,
        None => {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind((peer, 0).into()).unwrap();
            let stream = with_timeout(socket.connect(gateway.inner.address())).await;
            Client(BufReader::new(stream.unwrap()))
        }
    };

    client.write(request.encode()).await;
    let response = client.response().await;
    if header(&response.head, "connection") != Some("close") {
        connections.insert(peer, client);
    }
    response
}

/// Sends the requests to a new gateway, and describes the first difference from `verdicts`.
async fn find_difference(ban: &Ban, requests: &[Request], verdicts: &[bool]) -> Option<String> {
    let app = start_app().await;
    let gateway = start_gateway(ban, &app);
    let mut connections = HashMap::new();
    let mut banned_count = 0.0;
    for (index, (request, &is_banned)) in requests.iter().zip(verdicts).enumerate() {
        let response = send(&gateway, &mut connections, request).await;
        let is_refused = is_banned && !ban.is_shadow;
        let status = if is_refused {
            429
        } else {
            request.action.status()
        };

        // On any other response, these headers would tell a guesser what has counted.
        let has_right_headers = ["retry-after", "ratelimit", "ratelimit-policy"]
            .iter()
            .all(|name| header(&response.head, name).is_some() == is_refused);
        if response.status != status || !has_right_headers {
            let head = response.head;
            return Some(format!(
                "request {index} must get {status}: {request:?}\n{head}"
            ));
        }
        banned_count += f64::from(u8::from(is_banned));
    }

    let outcome = if ban.is_shadow {
        "would_refuse"
    } else {
        "refused"
    };
    let series = format!(r#"phalanx_policy_requests_total{{policy="ban",outcome="{outcome}"}}"#);
    let counted = gateway.metric(&series).unwrap_or_default();
    (counted != banned_count).then(|| format!("{series} is {counted}, not {banned_count}"))
}

fn networks() -> impl Strategy<Value = Network> {
    prop_oneof![
        (0..3_u8).prop_map(Network::Direct),
        (0..3_u8).prop_map(Network::ProxiedV4),
        (0..3_u8).prop_map(Network::ProxiedV6),
    ]
}

/// Generates the actions that a client repeats.
fn habits() -> impl Strategy<Value = Vec<Action>> {
    let good = prop::sample::select(vec![
        Action::Password,
        Action::Key,
        Action::Search,
        Action::AppPassword,
    ]);
    let bad = prop::sample::select(vec![
        Action::WrongPassword,
        Action::UnknownKey,
        Action::MalformedKey,
        Action::Attack,
        Action::MissingPage,
        Action::AppWrongPassword,
        Action::AppForbiddenPage,
    ]);
    let honest = prop_oneof![6 => good.clone(), 1 => bad.clone()];
    // A guesser may use its own account between its guesses.
    let guessing = prop_oneof![1 => good, 6 => bad];
    prop_oneof![
        2 => prop::collection::vec(honest, 1..12),
        3 => prop::collection::vec(guessing, 1..12),
        // Git and browsers first ask without a password.
        1 => Just(vec![Action::NoPassword, Action::Password]),
        1 => Just(vec![Action::AppNoPassword, Action::AppPassword]),
    ]
}

/// Generates the requests of a few clients, which take turns at random.
fn populations() -> impl Strategy<Value = Vec<Request>> {
    let forged = prop_oneof![
        4 => networks().prop_map(|victim| victim.address(1)),
        1 => Just(IpAddr::V4(FAR_PROXY)),
    ];
    let clients = prop::collection::vec((networks(), any::<bool>(), habits()), 2..7);
    let turn = (
        any::<Index>(),
        any::<u64>(),
        prop::option::weighted(0.3, forged),
    );
    (clients, prop::collection::vec(turn, 1..160)).prop_map(|(clients, turns)| {
        let mut sent_counts = vec![0_usize; clients.len()];
        let mut requests = Vec::new();
        for (chosen, host, forged) in turns {
            let index = chosen.index(clients.len());
            let (network, passes_far_proxy, habit) = &clients[index];
            requests.push(Request {
                network: *network,
                host,
                passes_far_proxy: *passes_far_proxy,
                forged,
                action: habit[sent_counts[index] % habit.len()],
            });
            sent_counts[index] += 1;
        }
        requests
    })
}

fn bans() -> impl Strategy<Value = Ban> {
    let cost = prop_oneof![
        3 => Just(Cost::Fixed(1)),
        1 => (2..4_u32).prop_map(Cost::Fixed),
        1 => Just(Cost::FreeForOffice),
        1 => Just(Cost::FreeWithoutPassword),
    ];
    let fields = (
        prop::sample::subsequence(STATUSES.to_vec(), 0..=STATUSES.len()),
        prop::sample::subsequence(REASONS.to_vec(), 0..=REASONS.len()),
        3..8_u32,
        prop::option::of(3..12_u32),
        cost,
        prop::bool::weighted(0.2),
        any::<bool>(),
    );
    fields.prop_map(
        |(statuses, reasons, hourly, daily, cost, is_shadow, has_error_pages)| {
            let mut failures: Vec<Value> = statuses.into_iter().map(Value::from).collect();
            if cost != Cost::FreeWithoutPassword {
                failures.extend(reasons.into_iter().map(Value::from));
            }
            if failures.is_empty() {
                failures.push(json!(401));
            }
            Ban {
                failures,
                hourly,
                daily,
                cost,
                is_shadow,
                has_error_pages,
            }
        },
    )
}

#[tokio::test]
async fn a_ban_that_is_one_failure_early_or_late_is_found() {
    let guess = Request {
        network: Network::Direct(0),
        host: 0,
        passes_far_proxy: false,
        forged: None,
        action: Action::WrongPassword,
    };
    let requests = [guess; 5];
    for is_shadow in [false, true] {
        let with_limit = |hourly| Ban {
            failures: vec![json!("password_wrong")],
            hourly,
            daily: None,
            cost: Cost::Fixed(1),
            is_shadow,
            has_error_pages: false,
        };
        let verdicts = find_banned(&with_limit(3), &requests);
        for limit in 2..=4 {
            let difference = find_difference(&with_limit(limit), &requests, &verdicts).await;
            assert_eq!(difference.is_none(), limit == 3, "{limit}: {difference:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn an_address_is_refused_exactly_when_its_failures_reach_the_limit(
        ban in bans(),
        requests in populations(),
    ) {
        let verdicts = find_banned(&ban, &requests);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let difference = runtime.block_on(find_difference(&ban, &requests, &verdicts));
        prop_assert_eq!(difference, None);
    }
}
