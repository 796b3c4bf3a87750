//! Follows `docs/recipes/sell.md` as it is written, and checks the effect of each step.

use phalanx_tests::{Cluster, Origin, bill::month_at, http, until, until_true};
use serde_json::{Value, json};

use super::{doc_exports::split_words, recipe::Recipe};

/// The key of `C-4711` in the recipe's spreadsheet.
const IMPORTED_KEY: &str = "7hQ2vX9mK4pLw8Rz3NcT";
const FREE_REQUESTS: u64 = 100;
const ORDERS: &str = "/orders";
const USAGE: &str = "/.auth/me/usage";

/// A reader of the recipe, who also plays its customers.
struct Reader {
    cluster: Cluster,
    recipe: Recipe,
}

impl Reader {
    fn send(&self, key: &str, path: &str) -> http::Answer {
        let headers = [("host", "api.example"), ("x-api-key", key)];
        http::get(self.cluster.nodes[0].proxy, path, &headers).unwrap()
    }

    /// Waits until a key gets this status. Its requests meanwhile must not be billed.
    fn wait_for(&self, key: &str, status: u16) {
        until_true(&format!("the key gets {status}"), || {
            self.send(key, USAGE).status == status
        });
    }

    /// Sends the request of the `curl` command with this text, and returns the JSON response.
    fn curl(&mut self, text: &str) -> Value {
        let words = split_words(&self.recipe.take(text));
        let option = |name: &str| words.iter().skip_while(|word| *word != name).nth(1);
        let method = option("-X").map_or("GET", String::as_str);
        let header = option("-H").unwrap().split_once(": ").unwrap();
        let url = words.iter().find_map(|word| word.strip_prefix("https://"));
        let url = url.unwrap();
        let (host, path) = url.split_at(url.find('/').unwrap());

        let mut stream = http::connect(self.cluster.nodes[0].proxy).unwrap();
        let headers = [("host", host), header];
        let answer = http::exchange(&mut stream, method, path, &headers, b"").unwrap();
        assert_eq!(answer.status, 200, "{words:?}: {}", answer.json());
        answer.json()
    }

    fn revision(&self) -> u64 {
        self.cluster.admin(0).status()["revision"].as_u64().unwrap()
    }
}

/// Imports the customers, and returns the command for that.
fn import(reader: &mut Reader) -> String {
    let spreadsheet = reader.recipe.take("Customer ID,");
    reader.recipe.write("customers.csv", spreadsheet);
    let import = reader.recipe.take("consumer import");
    let before = reader.revision();
    reader.recipe.execute(&format!("{import} --dry-run"));
    assert_eq!(reader.revision(), before);

    let printed = reader.recipe.execute(&import);
    assert!(!printed.contains(IMPORTED_KEY), "{printed}");
    reader.wait_for(IMPORTED_KEY, 200);
    assert_eq!(reader.revision(), before + 1);

    let printed = reader.recipe.run("key create");
    let key = printed.lines().find_map(|line| line.strip_prefix("key: "));
    let key = key.unwrap();
    reader.wait_for(key, 200);
    assert_eq!(reader.send(key, ORDERS).status, 200);
    assert_eq!(reader.send(key, USAGE).json()["groups"], json!(["paid"]));
    import
}

fn change_plan(reader: &mut Reader) {
    for _ in 0..FREE_REQUESTS {
        assert_eq!(reader.send(IMPORTED_KEY, ORDERS).status, 200);
    }
    assert_eq!(reader.send(IMPORTED_KEY, ORDERS).status, 429);
    let usage = reader.send(IMPORTED_KEY, USAGE).json();
    assert_eq!(usage["quotas"][0]["limit"], FREE_REQUESTS, "{usage}");

    reader.recipe.run("consumer set");
    until_true("the node has the new plan", || {
        reader.send(IMPORTED_KEY, USAGE).json()["groups"] == json!(["paid"])
    });
    let printed = reader.recipe.run("usage --consumer");
    assert!(printed.contains("100000"), "{printed}");
    assert_eq!(reader.send(IMPORTED_KEY, ORDERS).status, 200);
}

fn rotate_and_revoke(reader: &mut Reader) {
    reader.recipe.replace("KEY", IMPORTED_KEY);
    let usage = reader.curl("/me/usage");
    assert_eq!(usage["quotas"][0]["used"], FREE_REQUESTS + 1, "{usage}");
    assert_eq!(usage["quotas"][0]["limit"], 100_000, "{usage}");

    let listed = reader.curl("/me/keys");
    assert_eq!(listed["keys"].as_array().unwrap().len(), 1, "{listed}");
    let old_id = listed["keys"][0]["id"].as_str().unwrap();

    let rotated = reader.curl("/me/rotate");
    let new_id = rotated["id"].as_str().unwrap();
    let new_key = rotated["key"].as_str().unwrap();
    assert!(rotated["old_expires_at_s"].is_u64(), "{rotated}");
    reader.wait_for(new_key, 200);
    assert_eq!(reader.send(new_key, ORDERS).status, 200);
    assert_eq!(reader.send(IMPORTED_KEY, USAGE).status, 200);

    let printed = reader.recipe.run("key list");
    assert!(
        printed.contains(old_id) && printed.contains(new_id),
        "{printed}"
    );
    assert!(!printed.contains("c-4712"), "{printed}");

    reader.recipe.replace("ID", old_id);
    let printed = reader.recipe.run("key delete");
    assert!(printed.contains(new_id), "{printed}");
    reader.wait_for(IMPORTED_KEY, 401);
    reader.wait_for(new_key, 401);
}

/// Exports the bill of this month, which must be the one that the recipe shows.
fn export_bill(reader: &mut Reader, month: &str) {
    reader.recipe.replace("2026-11", month);
    reader
        .recipe
        .replace("--month last", &format!("--month {month}"));
    let export = reader.recipe.take("usage --month");
    let shown = reader.recipe.take("month,consumer");
    let sum_admitted = |bill: &str| {
        let mut rows = bill.lines().map(|line| line.split(','));
        let column = rows.next()?.position(|name| name == "admitted")?;
        rows.map(|mut row| row.nth(column)?.parse::<u64>().ok())
            .sum::<Option<u64>>()
    };
    let admitted = sum_admitted(&shown).unwrap();

    until_true("the statistics have all requests", || {
        let path = "/v1/traffic/admitted?since=1h";
        let report = reader.cluster.admin(0).must("GET", path, &Value::Null);
        let items = report["items"].as_array().unwrap().iter();
        items
            .filter_map(|item| item["admitted"].as_u64())
            .sum::<u64>()
            >= admitted
    });
    assert_eq!(reader.recipe.execute(&export), shown);
    for by in ["--by route", "--by group,route"] {
        let bill = reader.recipe.execute(&export.replace("--by group", by));
        assert_eq!(sum_admitted(&bill), Some(admitted), "{bill}");
    }
}

#[test]
fn each_step_of_the_recipe_for_selling_an_api_has_its_effect() {
    // With a new month, the quota would start again.
    let month = until("the month does not end during the test", || {
        Some(month_at("now")).filter(|month| *month == month_at("45 seconds"))
    });
    let origin = Origin::start();
    let cluster = Cluster::form(1);
    let mut recipe = Recipe::open("sell.md", &["csv", "text"], &cluster);
    recipe.replace("10.0.1.11:8080", &origin.address.to_string());
    recipe.run("version: 1");

    let mut reader = Reader { cluster, recipe };
    let import_command = import(&mut reader);
    change_plan(&mut reader);
    rotate_and_revoke(&mut reader);

    // The spreadsheet still has the old plan and the revoked key.
    let before = reader.revision();
    reader.recipe.execute(&import_command);
    assert_eq!(reader.revision(), before);

    export_bill(&mut reader, &month);
    assert_eq!(origin.served() as u64, FREE_REQUESTS + 3);
    reader.recipe.finish();
}
