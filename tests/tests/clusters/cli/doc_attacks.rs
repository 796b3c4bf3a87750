//! Follows `docs/recipes/attacks.md` as it is written, and checks the effect of each step.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use phalanx_tests::{Cluster, gwnode, http, until};

use super::recipe::Recipe;

/// The address that the recipe names.
const ATTACKER: &str = "203.0.113.7";
const NEIGHBOUR: &str = "203.0.113.8";
const OFFICE: &str = "10.1.2.3";
const FOREIGNER: &str = "3.0.0.1";
const API: &str = "api.example/";
const LOGIN: &str = "shop.example/login";

/// The config that the reader has already. The login refuses each password.
const OWN_CONFIG: &str = "
version: 1
policies:
  staff: {type: basic, users: {secret: users}}
routes:
  api: {hosts: [api.example], policies: [staff], respond: {status: 200}}
  shop: {hosts: [shop.example], respond: {status: 401}}
";

/// Returns a MaxMind database in which four countries have a quarter of IPv4 each. The first is
/// foreign. <https://maxmind.github.io/MaxMind-DB/> has the format.
fn country_database() -> Vec<u8> {
    // Three nodes with two pointers each, and a separator. The records begin at 3 + 16.
    let mut bytes = Vec::<u8>::new();
    for pointer in [1, 2, 19, 19 + 22, 19 + 2 * 22, 19 + 3 * 22] {
        bytes.extend([0_u8, 0, pointer]);
    }
    bytes.extend([0_u8; 16]);
    for code in ["US", "AT", "CH", "DE"] {
        bytes.extend(b"\xe1\x47country\xe1\x48iso_code\x42");
        bytes.extend(code.bytes());
    }
    bytes.extend(
        b"\xab\xcd\xefMaxMind.com\xe9\x4anode_count\xc1\x03\x4brecord_size\xa1\x18\
          \x4aip_version\xa1\x04\x4ddatabase_type\x44Test\x49languages\x00\x04\
          \x5bbinary_format_major_version\xa1\x02\x5bbinary_format_minor_version\xa0\
          \x4bbuild_epoch\x01\x02\x01\x4bdescription\xe0",
    );
    bytes
}

/// A reader of the recipe. Its node takes the test for a trusted proxy.
struct Reader {
    cluster: Cluster,
    recipe: Recipe,
}

impl Reader {
    fn new() -> Self {
        let proxies = ("PHALANX_TRUSTED_PROXIES".to_owned(), "127.0.0.1".to_owned());
        let cluster = Cluster::form_of(gwnode(), BTreeMap::from([proxies]), 1);
        let recipe = Recipe::open("attacks.md", &[], &cluster);
        for (line, input) in [
            ("secret set users", "ann:right"),
            ("apply -f - --wait all", OWN_CONFIG),
        ] {
            let output = recipe.gwctl.feed(line, input);
            assert_eq!(output.code, 0, "{output:?}");
        }
        Self { cluster, recipe }
    }

    /// Requests `HOST/PATH` as a browser does.
    fn send(&self, address: &str, url: &str, password: &str) -> http::Answer {
        let (host, path) = url.split_at(url.find('/').unwrap());
        let authorization = format!("Basic {}", STANDARD.encode(format!("ann:{password}")));
        let headers = [
            ("host", host),
            ("accept", "text/html"),
            ("authorization", authorization.as_str()),
            ("x-forwarded-for", address),
        ];
        http::get(self.cluster.nodes[0].proxy, path, &headers).unwrap()
    }

    /// Waits until an address gets this status from the API, with the right password.
    fn wait_for(&self, address: &str, status: u16) -> http::Answer {
        until(&format!("{address} gets {status}"), || {
            let answer = self.send(address, API, "right");
            (answer.status == status).then_some(answer)
        })
    }

    /// Sends wrong passwords, of which exactly `limit` must be checked.
    #[track_caller]
    fn guess(&self, address: &str, url: &str, limit: usize) {
        for _ in 0..limit {
            assert_eq!(self.send(address, url, "wrong").status, 401);
        }
        assert_eq!(self.send(address, url, "right").status, 429);
    }
}

fn ban(reader: &mut Reader) {
    reader.recipe.run("password_wrong");
    reader.guess(ATTACKER, API, 10);
    assert_eq!(reader.send(ATTACKER, LOGIN, "right").status, 429);
    reader.guess(NEIGHBOUR, API, 10);
    assert!(reader.recipe.run("limits --policy").contains(ATTACKER));

    reader.recipe.run(" --by ");
    reader.wait_for(ATTACKER, 200);
    reader.wait_for(NEIGHBOUR, 429);
    reader.recipe.run(" --all");
    reader.wait_for(NEIGHBOUR, 200);

    reader.recipe.run("few-at-once");
    reader.guess(ATTACKER, LOGIN, 5);
    reader.wait_for(ATTACKER, 200);
}

fn block(reader: &mut Reader) {
    reader.recipe.run("block add");
    reader.wait_for(ATTACKER, 403);
    reader.wait_for(NEIGHBOUR, 200);
    assert!(reader.recipe.run("block list").contains(ATTACKER));
    reader.recipe.run("block delete");
    reader.wait_for(ATTACKER, 200);
}

fn deny_lists(reader: &mut Reader) {
    reader.recipe.write("country.mmdb", country_database());
    reader
        .recipe
        .write("drop.txt", "; DROP\n192.0.2.0/24 ; SBL1\n");
    reader.recipe.run("address_lists:");
    for (address, status) in [
        ("192.0.2.1", 403),
        (FOREIGNER, 403),
        (OFFICE, 200),
        (ATTACKER, 200),
    ] {
        reader.wait_for(address, status);
    }

    reader
        .recipe
        .write("drop.txt", format!("192.0.2.0/24\n{ATTACKER}\n"));
    reader.recipe.run("address-list set");
    reader.wait_for(ATTACKER, 403);
    reader.wait_for(NEIGHBOUR, 200);
}

fn maintain(reader: &mut Reader) {
    let page = "<h1>Back soon</h1>";
    reader.recipe.write("sorry.html", page);
    reader.recipe.run("maintenance start");
    let answer = reader.wait_for(NEIGHBOUR, 503);
    assert_eq!(answer.body, page.as_bytes());
    assert!(answer.header("retry-after").is_some());
    reader.wait_for(OFFICE, 200);
    assert_eq!(reader.send(NEIGHBOUR, LOGIN, "wrong").status, 401);

    reader.recipe.run("maintenance stop");
    reader.wait_for(NEIGHBOUR, 200);
}

#[test]
fn each_step_of_the_recipe_against_attacks_has_its_effect() {
    let mut reader = Reader::new();
    ban(&mut reader);
    block(&mut reader);
    deny_lists(&mut reader);
    maintain(&mut reader);
    reader.recipe.finish();
}
