//! The field mask of PATCH requests.

use transcode::{Match, Options, Schema};

use crate::to_frames;

const PROTO: &str = r#"
syntax = "proto3";
import "google/api/annotations.proto";
import "google/protobuf/field_mask.proto";
service Users {
  rpc Update(UpdateUser) returns (User) {
    option (google.api.http) = {patch: "/user" body: "user" additional_bindings {put: "/user" body: "user"}};
  }
}
message UpdateUser { User user = 1; google.protobuf.FieldMask update_mask = 2; }
message User { string first_name = 1; User boss = 2; repeated User team = 3; map<string, User> labels = 4; }
"#;

#[test]
fn the_mask_of_a_patch_names_the_values_in_its_body() {
    let schema = Schema::compile(&[("users.proto", PROTO)]).unwrap();
    let convert = |method: &str, query: &str, body: &str| {
        let Match::Call(call) = schema.find(method, "/user") else {
            panic!("{method}")
        };
        to_frames(&call, query, body, Options::default()).unwrap()
    };
    for (body, mask) in [
        (r#"{"firstName": "", "boss": null}"#, "boss,firstName"),
        (
            r#"{"boss": {"first_name": "a", "boss": {}}, "team": [{"boss": {}}]}"#,
            "boss.boss,boss.firstName,team",
        ),
        (r#"{"labels": {"a": {"firstName": "b"}}}"#, "labels"),
    ] {
        assert_eq!(
            convert("PATCH", "", body),
            convert("PUT", &format!("updateMask={mask}"), body),
            "{body}"
        );
        assert_ne!(
            convert("PATCH", "", body),
            convert("PUT", "", body),
            "{body}"
        );
        assert_eq!(
            convert("PATCH", "updateMask=team", body),
            convert("PUT", "updateMask=team", body)
        );
    }
}
