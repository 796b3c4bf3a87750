//! Checking a request against an OpenAPI document.

use contract::{Contract, Options, Unlimited};

use crate::{
    fixtures::{header_map, json_order},
    harness::Bench,
};

const DOCUMENT: &str = r##"{"openapi": "3.0.3", "paths": {"/orders": {"post": {
    "parameters": [
        {"name": "limit", "in": "query", "schema": {"type": "integer"}},
        {"name": "x-team", "in": "header", "required": true, "schema": {"type": "string", "pattern": "^[a-z]+$"}}
    ],
    "requestBody": {"content": {"application/json": {"schema": {"$ref": "#/components/schemas/Order"}}}}
}}}, "components": {"schemas": {
    "Order": {"type": "object", "required": ["items"], "properties": {
        "items": {"type": "array", "items": {"$ref": "#/components/schemas/Item"}}
    }},
    "Item": {"type": "object", "required": ["id", "name"], "additionalProperties": false, "properties": {
        "id": {"type": "integer", "minimum": 1},
        "name": {"type": "string", "maxLength": 100},
        "price": {"type": "number"},
        "stock": {"type": "boolean"},
        "tag": {"type": "string", "enum": ["blue", "new"]}
    }}
}}}"##;

pub(super) fn run(bench: &Bench) {
    let contract = Contract::compile(DOCUMENT.as_bytes(), &Options::default()).expect("valid");
    let body = json_order(16);
    let wrong = body.replace("pen", "").replace("true", "1");
    let headers = header_map(&[("x-team", "blue")]);
    println!("body: {} bytes", body.len());
    bench.measure("find the operation", || contract.find("POST", "/orders"));

    let operation = contract.find("POST", "/orders").expect("known");
    bench.measure("check the query and headers", || {
        operation.check_head(Some("limit=7"), &headers, &Unlimited)
    });

    let json = Some("application/json");
    bench.measure("check the body", || {
        assert!(
            operation
                .check_body(json, body.as_bytes(), &Unlimited)
                .is_empty()
        )
    });
    bench.measure("check a wrong body", || {
        assert!(
            !operation
                .check_body(json, wrong.as_bytes(), &Unlimited)
                .is_empty()
        )
    });
}
