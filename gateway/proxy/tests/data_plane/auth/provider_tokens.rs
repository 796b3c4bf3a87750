//! Tokens in the forms that Keycloak, Entra, Auth0, Cognito and Google document, with the policies
//! of docs/recipes/identity.md.

use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::{
    rand::SystemRandom,
    rsa::{KeyPair, KeySize},
    signature::{KeyPair as _, RSA_PKCS1_SHA256, RsaPublicKeyComponents},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use model::Kind;
use serde_json::{Value, json};

use crate::{
    auth::jwt::send,
    support::{Origin, header, ok, settings, start, tcp::put},
};

/// The token format of a provider.
struct Form {
    name: &'static str,
    /// The path in the issuer.
    path: &'static str,
    /// Further members of the published key.
    key: Value,
    head: Value,
    claims: Value,
    /// Further fields of the policy.
    policy: Value,
    /// An `authorize` rule that the token must match.
    rule: Value,
    /// The revocation that matches the token.
    revoked: Value,
}

/// Cognito's ids have such characters.
const KEY_ID: &str = "h+7g/uc=";

fn forms() -> [Form; 6] {
    let entra_key =
        json!({"x5t": KEY_ID, "x5c": ["MIIC"], "cloud_instance_name": "microsoftonline.com"});
    [
        Form {
            name: "Keycloak",
            path: "/realms/shop",
            key: json!({"alg": "RS256", "x5c": ["MIIC"], "x5t#S256": "AA"}),
            head: json!({"typ": "JWT"}),
            claims: json!({
                "aud": ["shop-api", "account"],
                "typ": "Bearer",
                "azp": "web",
                "sid": "s1",
                "scope": "email orders.read",
                "realm_access": {"roles": ["default-roles-shop", "ops"]},
            }),
            policy: json!({"audience": ["shop-api"], "groups": "claims.realm_access.roles"}),
            rule: json!({"groups": ["ops"], "scopes": ["orders.read"]}),
            revoked: json!({"session": "s1"}),
        },
        Form {
            name: "Entra, version 2",
            path: "/6f1c/v2.0",
            key: entra_key.clone(),
            head: json!({"typ": "JWT"}),
            claims: json!({
                "aud": "0c2a",
                "azp": "web",
                "uti": "t1",
                "ver": "2.0",
                "scp": "orders.read a",
                "roles": ["Shop.Admins"],
            }),
            policy: json!({"audience": ["0c2a"], "groups": "claims.roles"}),
            rule: json!({"groups": ["ops"], "scopes": ["orders.read"]}),
            revoked: json!({"token": "t1"}),
        },
        Form {
            name: "Entra, version 1",
            path: "/6f1c/",
            key: entra_key,
            head: json!({"typ": "JWT", "x5t": KEY_ID}),
            claims: json!({
                "aud": "api://0c2a",
                "appid": "job",
                "uti": "t1",
                "ver": "1.0",
                "roles": ["Shop.Admins"],
            }),
            policy: json!({"audience": ["api://0c2a"], "groups": "claims.roles"}),
            rule: json!({"groups": ["ops"], "when": "caller.client == 'job'"}),
            revoked: json!({"client": "job"}),
        },
        Form {
            name: "Auth0",
            path: "/",
            key: json!({"alg": "RS256", "x5t": "AA", "x5c": ["MIIC"]}),
            head: json!({"typ": "JWT"}),
            claims: json!({
                "aud": ["https://api.example", "https://shop.eu.auth0.com/userinfo"],
                "azp": "web",
                "sub": "auth0|7f",
                "scope": "openid read:orders",
                "permissions": ["write:orders"],
            }),
            policy: json!({"audience": ["https://api.example"], "groups": "claims.permissions"}),
            rule: json!({"groups": ["ops"], "scopes": ["read:orders"]}),
            revoked: json!({"subject": "auth0|7f"}),
        },
        Form {
            name: "Cognito",
            path: "/eu-west-1_AbC",
            key: json!({"alg": "RS256"}),
            head: json!({}),
            claims: json!({
                "client_id": "4h57k",
                "token_use": "access",
                "jti": "t1",
                "scope": "shop/orders.read",
                "cognito:groups": ["ops"],
            }),
            policy: json!({"audience": ["4h57k"], "groups": "claims['cognito:groups']"}),
            rule: json!({
                "groups": ["ops"],
                "scopes": ["shop/orders.read"],
                "when": "caller.claims.token_use == 'access'",
            }),
            revoked: json!({"token": "t1"}),
        },
        Form {
            name: "Google",
            path: "",
            key: json!({"alg": "RS256"}),
            head: json!({"typ": "JWT"}),
            claims: json!({
                "aud": "1-a.apps.googleusercontent.com",
                "sub": "107691503500061507151",
                "hd": "corp.example",
            }),
            policy: json!({"audience": ["1-a.apps.googleusercontent.com"]}),
            rule: json!({"when": "caller.claims.hd == 'corp.example'"}),
            revoked: json!({"subject": "107691503500061507151"}),
        },
    ]
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn merged(mut object: Value, more: &Value) -> Value {
    object
        .as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    object
}

/// Starts a provider that answers only at the exact path of its discovery document.
async fn provider(form: &Form, pair: &KeyPair) -> Origin {
    let RsaPublicKeyComponents { n, e } =
        RsaPublicKeyComponents::<Vec<u8>>::from(pair.public_key());
    let key = json!({"kty": "RSA", "use": "sig", "kid": KEY_ID, "n": encode(n), "e": encode(e)});
    // Keycloak also publishes a key for encryption.
    let other = merged(
        key.clone(),
        &json!({"kid": "other", "use": "enc", "alg": "RSA-OAEP"}),
    );
    let keys = json!({"keys": [other, merged(key, &form.key)]});
    let path = form.path;
    let discovery = format!(
        "GET {}/.well-known/openid-configuration ",
        path.trim_end_matches('/')
    );
    Origin::with_response(move |request| {
        let host = header(&request.head, "host").unwrap();
        let document = json!({
            "issuer": format!("http://{host}{path}"),
            "jwks_uri": format!("http://{host}/keys"),
        });
        ok(&if request.head.starts_with(&discovery) {
            document.to_string()
        } else {
            keys.to_string()
        })
    })
    .await
}

fn token(form: &Form, issuer: &str, pair: &KeyPair) -> String {
    let now_s = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs();
    let head = merged(json!({"alg": "RS256", "kid": KEY_ID}), &form.head).to_string();
    let claims = merged(
        json!({"iss": issuer, "sub": "7f", "iat": now_s, "exp": now_s + 600}),
        &form.claims,
    );

    // Cognito escapes slashes, as JSON permits.
    let encode_json = |json: String| {
        encode(if form.name == "Cognito" {
            json.replace('/', "\\/")
        } else {
            json
        })
    };
    let message = format!("{}.{}", encode_json(head), encode_json(claims.to_string()));
    let mut signature = vec![0; pair.public_modulus_len()];
    pair.sign(
        &RSA_PKCS1_SHA256,
        &SystemRandom::new(),
        message.as_bytes(),
        &mut signature,
    )
    .unwrap();
    format!("{message}.{}", encode(signature))
}

#[tokio::test]
async fn tokens_of_well_known_providers_are_understood_and_can_be_revoked() {
    let pair = KeyPair::generate(KeySize::Rsa2048).unwrap();
    let target = Origin::with_body("hello").await;
    for form in forms() {
        let provider = provider(&form, &pair).await;
        let issuer = format!("http://{}{}", provider.address, form.path);
        let objects = [
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": target.address.to_string()}]}),
            ),
            (
                Kind::Group,
                "ops",
                json!({"aliases": ["Shop.Admins", "write:orders"]}),
            ),
            (
                Kind::Policy,
                "staff",
                merged(json!({"type": "jwt", "issuer": issuer}), &form.policy),
            ),
            (
                Kind::Policy,
                "may",
                json!({"type": "authorize", "allow": [form.rule]}),
            ),
            (
                Kind::Route,
                "r",
                json!({"upstream": "u", "policies": ["staff", "may"]}),
            ),
        ];
        let gateway = start(settings(), &objects);
        let token = token(&form, &issuer, &pair);
        assert_eq!(send(&gateway, &token).await, 200, "{}", form.name);

        let revocation = json!({
            "issuer": issuer,
            "tokens": form.revoked,
            "issued_before_s": u64::MAX,
            "ends_at_s": u64::MAX,
        });
        put(&gateway, &[(Kind::Revocation, "v1", revocation)]).await;
        assert_eq!(send(&gateway, &token).await, 401, "{}", form.name);
    }
}
