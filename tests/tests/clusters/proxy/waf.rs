//! Refusals by the firewall can be explained on every node.

use std::io::Write;

use phalanx_tests::{http, until_true};
use serde_json::json;

#[test]
fn any_node_explains_the_refusals_of_all_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = phalanx_tests::gwctl::formed(dir.path());
    cluster.join();
    let document = json!({
        "version": 1,
        "policies": {"shield": {"type": "waf", "shadow": false}},
        "routes": {"r": {"policies": ["shield"], "respond": {"status": 200}}},
    });
    until_true("all nodes know the type of policy", || {
        let applied = cluster.admin(0).ask(
            "POST",
            "/v1/apply?wait=all",
            &json!({"document": document.to_string()}),
        );
        applied.is_ok_and(|answer| answer.status == 200)
    });

    let send = |node: usize, path: &str| http::get(cluster.nodes[node].proxy, path, &[]).unwrap();
    assert_eq!(send(0, "/?q=hello").status, 200);
    for node in [0, 1] {
        let refused = send(node, "/?q=1%27%20or%201=1--");
        assert_eq!(refused.status, 403);
        let id = refused.json()["request_id"].as_str().unwrap().to_owned();
        let explained = gwctl.must(&format!("waf explain {id}"));
        assert!(
            explained.starts_with("refused by shield on node "),
            "{explained}"
        );
        assert!(
            explained.ends_with("except: [{rules: [942100], target: 'ARGS:q'}]\n"),
            "{explained}"
        );
    }

    let suggested = gwctl.json("waf tune --policy shield");
    assert_eq!(suggested["items"][0]["requests"], 2, "{suggested}");
    assert_eq!(
        suggested["items"][0]["descriptions"]["942100"], "SQL injection",
        "{suggested}"
    );

    gwctl.fails(
        "waf tune --policy sheild",
        3,
        "no policy sheild of the type waf; choose one of shield",
    );
    gwctl.fails("waf explain 1-1", 3, "no firewall has found anything");
}

/// Returns an archive with the folders of a release of the Core Rule Set.
fn release(rules: &str) -> Vec<u8> {
    let files = [
        ("rules/REQUEST-901-OWN.conf", rules),
        ("README.md", "no rules"),
        ("util/x.conf", "no rules"),
    ];
    let mut archive = Vec::new();
    for (name, text) in files {
        let mut header = [0_u8; 512];
        let name = format!("coreruleset-4.25.0/{name}");
        header[..name.len()].copy_from_slice(name.as_bytes());
        header[100..107].copy_from_slice(b"0000644");
        header[124..135].copy_from_slice(format!("{:011o}", text.len()).as_bytes());
        header[156] = b'0';
        header[257..265].copy_from_slice(b"ustar\x0000");
        header[148..156].fill(b' ');
        let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
        header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
        archive.extend(header);
        archive.extend(text.bytes());
        archive.resize(archive.len().next_multiple_of(512), 0);
    }

    archive.resize(archive.len() + 1024, 0);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&archive).unwrap();
    gzip.finish().unwrap()
}

#[test]
fn one_command_gives_rules_to_all_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = phalanx_tests::gwctl::formed(dir.path());
    cluster.join();
    let archive = dir.path().join("coreruleset-4.25.0.tar.gz");
    let write = |rules: &str| std::fs::write(&archive, release(rules)).unwrap();
    let set = format!("rule-set set crs -f {}", archive.display());
    write(
        "SecRule ARGS \"@streq magic\" \\\n \"id:7,phase:2,deny,msg:'Magic word'\"\n\
         SecRule IP:a \"@eq 1\" \"id:8\"",
    );
    until_true("all nodes know rule sets", || {
        gwctl
            .run(&format!("{set} --skip-unsupported --wait all"))
            .code
            == 0
    });
    gwctl.fails(
        &set,
        1,
        "rules/REQUEST-901-OWN.conf:3: rule 8: the variable IP:a is not supported",
    );

    let document = json!({
        "version": 1,
        "policies": {"shield": {"type": "waf", "rules": "crs", "shadow": false}},
        "routes": {"r": {"policies": ["shield"], "respond": {"status": 200}}},
    });
    until_true("all nodes have the policy", || {
        let applied = cluster.admin(0).ask(
            "POST",
            "/v1/apply?wait=all",
            &json!({"document": document.to_string()}),
        );
        applied.is_ok_and(|answer| answer.status == 200)
    });

    let send = |node: usize, path: &str| http::get(cluster.nodes[node].proxy, path, &[]).unwrap();
    for node in [0, 1] {
        assert_eq!(send(node, "/?q=other").status, 200);
        let refused = send(node, "/?q=magic");
        assert_eq!(refused.status, 403);
        let id = refused.json()["request_id"].as_str().unwrap().to_owned();
        let explained = gwctl.must(&format!("waf explain {id}"));
        assert!(explained.contains("Magic word"), "{explained}");
        assert!(
            explained.ends_with("except: [{rules: [7], target: 'ARGS:q'}]\n"),
            "{explained}"
        );
    }

    gwctl.fails(
        "rule-set delete crs",
        1,
        "is still used by policies.shield.rules",
    );
    write("SecRule ARGS \"@streq other\" \"id:9,phase:2,deny\"");
    gwctl.must(&format!("{set} --wait all"));
    assert_eq!(
        [0, 1].map(|node| send(node, "/?q=other").status),
        [403, 403]
    );
}
