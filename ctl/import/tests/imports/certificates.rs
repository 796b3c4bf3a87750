//! Each imported certificate is renewed, or the report says that it is not.

use import::{Imported, Options};

/// Imports a server for each name. All have the certificate in this folder.
fn nginx(folder: &str, names: &[&str]) -> Imported {
    let server = |name: &&str| {
        format!(
            "server {{ listen 443 ssl; server_name {name};
               ssl_certificate {folder}/c.pem; ssl_certificate_key {folder}/k.pem;
               location ^~ /.well-known/acme-challenge/ {{ root /var/www; }}
               location / {{ proxy_pass http://app; }} }}"
        )
    };
    let servers: Vec<String> = names.iter().map(server).collect();
    import::nginx(
        "n",
        &servers.concat(),
        &|_: &str| Vec::new(),
        &Options::default(),
    )
    .unwrap()
}

fn commands(imported: &Imported) -> Vec<&str> {
    imported
        .credentials
        .lines()
        .filter(|line| line.starts_with("gwctl "))
        .collect()
}

fn reports(imported: &Imported, part: &str) -> bool {
    imported
        .findings
        .iter()
        .any(|finding| finding.text.contains(part))
}

#[test]
fn a_certificate_of_an_acme_client_is_stored_and_then_renewed_for_all_its_hosts() {
    for folder in [
        "/etc/letsencrypt/live/a",
        "/root/.acme.sh/a",
        "/var/lib/dehydrated/certs",
        "/srv/.lego",
    ] {
        let imported = nginx(
            folder,
            &[
                "a.example",
                "b.example localhost 192.0.2.1 c.internal d.home.arpa",
            ],
        );
        let store =
            format!("gwctl certificate set a.example --chain {folder}/c.pem --key {folder}/k.pem");
        let order = "gwctl certificate set a.example --acme --host a.example --host b.example";
        assert_eq!(commands(&imported), [store.as_str(), order]);
        assert!(!reports(&imported, "nothing renews"));
        assert!(reports(&imported, "`c.internal` is not a public name"));

        let renew = "gwctl certificate renew a.example";
        assert!(reports(&imported, renew) && imported.credentials.contains(renew));
        assert_eq!((imported.routes, imported.closed), (2, 0));
    }
}

#[test]
fn a_certificate_without_renewal_is_reported() {
    for (folder, name, part) in [
        ("/etc/ssl", "a.example", "nothing renews"),
        ("/etc/letsencrypt", "_", "nothing renews"),
        ("/etc/letsencrypt", ".a.example", "wildcards need DNS-01"),
    ] {
        let imported = nginx(folder, &[name]);
        assert!(reports(&imported, part), "{name}");
        assert!(
            commands(&imported).len() == 1 && !imported.credentials.contains("--acme"),
            "{name}"
        );
    }
}

#[test]
fn a_certificate_without_files_is_created_in_spite_of_a_wildcard() {
    let text = "services: [{url: 'http://s', routes: [{paths: [/]}]}]
plugins: [{name: acme, config: {domains: [a.example, '*.b.example']}}]";
    let imported = import::kong("k", text, &Options::default()).unwrap();
    assert!(
        commands(&imported)[0]
            .starts_with("gwctl certificate add a.example --acme --host a.example ||")
    );
    assert!(reports(
        &imported,
        "`gwctl certificate add b.example --acme --host '*.b.example'`"
    ));
}

#[test]
fn servers_that_share_a_certificate_keep_their_own_mtls() {
    let shared = "listen 443 ssl; ssl_certificate c.pem; ssl_certificate_key k.pem; location / { \
                  return 204; }";
    let text = format!(
        "server {{ server_name a.example; {shared} }}
         server {{ server_name b.example; {shared} ssl_verify_client on; ssl_client_certificate ca.pem; }}"
    );
    let imported = import::nginx("n", &text, &|_: &str| Vec::new(), &Options::default()).unwrap();
    let commands = commands(&imported);
    assert!(
        commands[0].ends_with("k.pem --host a.example"),
        "{commands:?}"
    );
    assert!(
        commands[1].ends_with("ca.pem --host b.example"),
        "{commands:?}"
    );
}

#[test]
fn a_server_that_refuses_tls_1_2_gets_a_minimum_version() {
    let strict = "ssl_protocols TLSv1.3;";
    for (in_http, in_default, own, has_minimum) in [
        ("", "", strict, true),
        ("", strict, "", true),
        (strict, "", "", true),
        ("", "", "ssl_conf_command MinProtocol TLSv1.3;", true),
        ("", "", "ssl_protocols TLSv1.2 TLSv1.3;", false),
        ("", "", "", false),
    ] {
        let text = format!(
            "{in_http} server {{ listen 443 ssl; server_name b.example; {in_default} return 204; }}
             server {{ listen 443 ssl; server_name a.example; {own} return 204;
               ssl_certificate c.pem; ssl_certificate_key k.pem; }}"
        );
        let imported =
            import::nginx("n", &text, &|_: &str| Vec::new(), &Options::default()).unwrap();
        assert_eq!(
            commands(&imported)[0].ends_with(" --min-version 1.3"),
            has_minimum,
            "{text}"
        );
    }
}
