//! The description of a real API with 4 MB, from Debian's `golang-k8s-kube-openapi-dev`.

use contract::{Contract, Options, Unlimited};
use http::HeaderMap;
use serde_json::{Value, json};

/// Relative to `$PHALANX_TOOLS`.
const FILE: &str =
    "debian/usr/share/gocode/src/k8s.io/kube-openapi/pkg/schemaconv/testdata/swagger.json";

/// Converts the parameters of an operation or a path from Swagger 2.0 to OpenAPI 3.
fn convert(owner: &mut Value) {
    let Some(Value::Array(parameters)) = owner.get_mut("parameters").map(Value::take) else {
        return;
    };
    let mut converted = Vec::new();
    for mut parameter in parameters {
        if parameter["in"] == "body" {
            owner["requestBody"] =
                json!({"content": {"application/json": {"schema": parameter["schema"]}}});
        } else {
            parameter["schema"] = json!({"type": parameter["type"]});
            converted.push(parameter);
        }
    }
    owner["parameters"] = converted.into();
}

#[test]
#[ignore = "needs the description of the Kubernetes API: run `cargo xtask test`"]
fn requests_to_kubernetes_are_checked() {
    let tools = std::env::var("PHALANX_TOOLS").expect("`cargo xtask test` sets PHALANX_TOOLS");
    let file = std::fs::read(format!("{tools}/{FILE}")).expect(FILE);
    let mut document: Value = serde_json::from_slice(&file).unwrap();
    document["openapi"] = "3.0.3".into();
    for path in document["paths"].as_object_mut().unwrap().values_mut() {
        convert(path);
        for operation in path.as_object_mut().unwrap().values_mut() {
            convert(operation);
        }
    }
    let contract = Contract::compile(document.to_string().as_bytes(), &Options::default()).unwrap();

    let path = "/apis/apps/v1/namespaces/shop/deployments";
    assert!(contract.find("PUT", path).is_none());
    let list = contract.find("GET", path).unwrap();
    assert_eq!(
        list.check_head(Some("limit=5&watch=true"), &HeaderMap::new(), &Unlimited),
        []
    );
    assert_eq!(
        list.check_head(Some("limit=all"), &HeaderMap::new(), &Unlimited)[0].location,
        "query.limit"
    );

    let create = contract.find("POST", path).unwrap();
    let check = |port: Value| {
        let pod =
            json!({"spec": {"containers": [{"name": "web", "ports": [{"containerPort": port}]}]}});
        let deployment =
            json!({"metadata": {"name": "web"}, "spec": {"selector": {}, "template": pod}});
        create.check_body(
            Some("application/json"),
            deployment.to_string().as_bytes(),
            &Unlimited,
        )
    };
    assert_eq!(check(json!(80)), []);
    assert_eq!(
        check(json!("http"))[0].to_string(),
        "body.spec.template.spec.containers[0].ports[0].containerPort must be an integer"
    );
}
