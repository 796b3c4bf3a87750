//! The admin API of a node, on its socket.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use serde_json::{Value, json};

use crate::{
    Origin,
    http::{self, Answer},
    schema,
};

/// A client of a node's admin API. It can be created before the node runs.
#[derive(Clone)]
pub struct Admin {
    socket: PathBuf,
    /// Timeout of one response.
    timeout: Duration,
}

impl Admin {
    /// Returns a client for the node with this data directory.
    pub fn at(data: &Path) -> Self {
        Self {
            socket: data.join("admin.sock"),
            timeout: http::TIMEOUT,
        }
    }

    /// The path of the node's admin socket.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Returns a copy of this client with another timeout.
    pub fn within(&self, timeout: Duration) -> Self {
        Self {
            socket: self.socket.clone(),
            timeout,
        }
    }

    /// Sends a request.
    ///
    /// # Errors
    ///
    /// Fails if the connection fails or times out, or if the response is malformed.
    pub fn ask(&self, method: &str, target: &str, body: &Value) -> io::Result<Answer> {
        self.ask_with(method, target, &[], body)
    }

    /// Sends a request with additional headers. Asserts that each document the node accepts also
    /// passes the JSON Schema for editors.
    ///
    /// # Errors
    ///
    /// Fails if the connection fails or times out, or if the response is malformed.
    pub fn ask_with(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> io::Result<Answer> {
        let answer = http::local(&self.socket, self.timeout, method, target, headers, body)?;
        if answer.status == 200
            && target.starts_with("/v1/apply")
            && let Some(text) = body["document"].as_str()
        {
            let document = yaml::from_str(text).expect("the node accepted the document as YAML");
            let checked = schema::check(&document);
            assert_eq!(
                checked,
                Ok(()),
                "the node accepts a document that violates its schema: {text}"
            );
        }
        Ok(answer)
    }

    /// Sends a request that must succeed, and returns the JSON of its response.
    pub fn must(&self, method: &str, target: &str, body: &Value) -> Value {
        let answer = self.ask(method, target, body).expect("the node answers");
        let text = String::from_utf8_lossy(&answer.body);
        assert!(
            (200..300).contains(&answer.status),
            "{method} {target}: {} {text}",
            answer.status
        );
        answer.json()
    }

    /// Returns the cluster status as this node sees it, or null if the node does not respond.
    pub fn status(&self) -> Value {
        self.ask("GET", "/v1/cluster", &Value::Null)
            .map(|answer| answer.json())
            .unwrap_or_default()
    }

    /// Returns the id of the node.
    pub fn id(&self) -> u64 {
        self.status()["node_id"]
            .as_u64()
            .expect("the node is in a cluster")
    }

    /// Returns true if a load balancer may send clients to the node.
    pub fn is_ready(&self) -> bool {
        self.ask("GET", "/readyz", &Value::Null)
            .is_ok_and(|answer| answer.status == 200)
    }

    /// Tries to create a route for `/name` with that name, with this timeout, and returns the
    /// response.
    pub fn put_route(&self, name: &str, timeout: &str) -> Answer {
        let spec =
            json!({"match": [{"path": {"exact": format!("/{name}")}}], "respond": {"status": 200}});
        self.ask(
            "PUT",
            &format!("/v1/routes/{name}?timeout={timeout}"),
            &spec,
        )
        .expect("the node answers")
    }

    /// Routes all requests to this origin, and waits until all nodes have the route.
    pub fn route_to(&self, origin: &Origin) {
        let document = json!({
            "version": 1,
            "upstreams": {"origin": {"targets": [{"address": origin.address.to_string()}]}},
            "routes": {"all": {"upstream": "origin"}},
        });
        let applied = self.must(
            "POST",
            "/v1/apply?wait=all",
            &json!({"document": document.to_string()}),
        );
        assert_eq!(applied["lagging"], Value::Null, "{applied}");
    }

    /// Returns true if the node currently has a route with this name.
    pub fn has_route(&self, name: &str) -> bool {
        let answer = self.ask("GET", &format!("/v1/routes/{name}"), &Value::Null);
        answer.is_ok_and(|answer| answer.status == 200)
    }

    /// Returns the revision of the cluster and its routes by name. The read is linearizable: it
    /// includes every write that was acknowledged before.
    pub fn routes(&self) -> (u64, BTreeMap<String, Value>) {
        let list = self.must(
            "GET",
            "/v1/routes?limit=10000&consistency=linearizable",
            &Value::Null,
        );
        assert_eq!(
            list["next"],
            Value::Null,
            "more routes than fit on one page"
        );

        let route = |item: &Value| Some((item["name"].as_str()?.to_owned(), item["spec"].clone()));
        let routes = list["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(route)
            .collect();
        (list["revision"].as_u64().expect("a revision"), routes)
    }
}
