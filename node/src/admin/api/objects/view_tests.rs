//! Tests what each role sees of an object.

use model::cluster::Role;
use serde_json::json;

use super::*;

fn shows_marker(role: Role, kind: Kind, spec: &Value) -> bool {
    let view = View {
        catalog: &policies_standard::standard(),
        caller: &Caller::new("test", role),
        config: &Config::default(),
    };
    let stored = StoredObject::new(kind, Revision(1), Revision(1), document::canonical(spec));
    let object = view.show(kind, &Name::min(), &stored);
    object.spec.to_string().contains("hush")
}

#[test]
fn not_even_an_admin_sees_secrets_private_keys_or_digests() {
    for (kind, field) in [
        (Kind::Secret, "value"),
        (Kind::RotatingKey, "value"),
        (Kind::Key, "digest"),
        (Kind::Certificate, "key"),
        (Kind::Certificate, "acme_account"),
    ] {
        let spec = json!({field: "hush"});
        assert!(!shows_marker(Role::Admin, kind, &spec), "{kind} {field}");
    }
}

#[test]
fn only_operators_and_admins_see_values() {
    let route = json!({"respond": {"status": 200, "body": "hush"}});
    let seen = [Role::Registrar, Role::Viewer, Role::Operator, Role::Admin]
        .map(|role| shows_marker(role, Kind::Route, &route));
    assert_eq!(seen, [false, false, true, true]);
}
