//! Each kind of text file gives the same result in each encoding that Windows writes.

use std::{
    fs::{self, File},
    path::Path,
    process::Command,
};

use phalanx_tests::{cluster::gwnode, gwctl::formed, http};

/// The files of the commands below, by name. They are saved with CRLF.
const FILES: [(&str, &str); 10] = [
    (
        "rules.conf",
        "SecRule ARGS \"@pmFromFile words.data\" \"id:1,phase:2,deny\"\n",
    ),
    ("drop.txt", "192.0.2.0/24 ; Käse\n2001:db8::/32\n"),
    ("words.data", "first\nsecond\n"),
    (
        "gateway.yaml",
        "version: 1\npolicies: {w: {type: waf, rules: own, shadow: false}}\n\
         routes: {a: {policies: [w], respond: {status: 200, body: !value body}}}\n",
    ),
    ("values.yaml", "body: Käse\n"),
    ("text.txt", "Käse\n"),
    (
        "shop.proto",
        "syntax = \"proto3\";\nmessage M {}\nservice S { rpc Get(M) returns (M); }\n",
    ),
    (
        "shop.json",
        "{\"openapi\": \"3.1.0\", \"info\": {\"title\": \"a\", \"version\": \"1\"},\n\
         \"paths\": {\"/a\": {\"get\": {}}}}\n",
    ),
    (
        "nginx.conf",
        "server {\nlisten 80;\ninclude site.conf;\n}\n",
    ),
    ("site.conf", "location / { return 200 \"Käse\"; }\n"),
];

/// Commands of `gwctl`, each with a file that it reads. Standard input is the file `token`.
const COMMANDS: [(&str, &str); 14] = [
    ("rule-set set own -f rules.conf -f words.data", "rules.conf"),
    ("rule-set set own -f rules.conf -f words.data", "words.data"),
    (
        "apply -f gateway.yaml --values values.yaml --wait all",
        "gateway.yaml",
    ),
    (
        "apply -f gateway.yaml --values values.yaml --wait all",
        "values.yaml",
    ),
    ("route set b --set respond.body=@text.txt", "text.txt"),
    ("address-list set drop drop.txt", "drop.txt"),
    ("secret set text text.txt", "text.txt"),
    ("maintenance start --route b --page text.txt", "text.txt"),
    ("schema set grpc -f shop.proto", "shop.proto"),
    ("schema set rest -f shop.json", "shop.json"),
    ("import nginx nginx.conf", "nginx.conf"),
    ("import nginx nginx.conf", "site.conf"),
    ("secret list --token-file token", "token"),
    ("secret list --token-file -", "token"),
];

/// Returns a text in UTF-8, UTF-16LE and UTF-16BE, each with a byte order mark.
fn encodings(text: &str) -> [Vec<u8>; 3] {
    let marked = format!("\u{feff}{text}");
    [
        marked.as_bytes().to_vec(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ]
}

/// Asserts that a command has the same output for each encoding of a file that it reads, and that
/// it names a line in Latin-1. `run` returns the standard output and error.
fn assert_decoded(file: &Path, run: impl Fn() -> String) {
    let clean = fs::read_to_string(file).unwrap();
    let expected = run();
    for bytes in encodings(&clean) {
        fs::write(file, bytes).unwrap();
        assert_eq!(run(), expected, "{}", file.display());
    }

    fs::write(
        file,
        [b"# K\xe4se\r\n".as_slice(), clean.as_bytes()].concat(),
    )
    .unwrap();
    let refusal = run();
    let cause = "line 1 has bytes that are not UTF-8";
    assert!(refusal.contains(cause), "{}: {refusal}", file.display());
    fs::write(file, clean).unwrap();
}

fn printed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn gwctl_reads_each_kind_of_file_in_each_encoding() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (cluster, gwctl) = formed(dir);
    let token = format!("{}\n", cluster.formed["admin_token"].as_str().unwrap());
    for (name, text) in FILES.into_iter().chain([("token", token.as_str())]) {
        fs::write(dir.join(name), text.replace('\n', "\r\n")).unwrap();
    }
    gwctl.must("route add b --host b.example --set respond.status=200");

    let command = |line: &str| {
        let mut command = gwctl.command(line);
        command.current_dir(dir);
        command.stdin(File::open(dir.join("token")).unwrap());
        command
    };
    for (line, file) in COMMANDS {
        // After this run, the same content changes nothing.
        let first = command(line).output().unwrap();
        assert!(first.status.success(), "{line}: {first:?}");
        assert_decoded(&dir.join(file), || printed(&mut command(line)));
    }
    assert_decoded(&gwctl.contexts, || printed(&mut command("secret list")));

    // `cat` puts the mark of the second list in the middle.
    let joined = "\u{feff}third\r\n\u{feff}fourth\r\n";
    fs::write(dir.join("words.data"), joined).unwrap();
    printed(&mut command(
        "rule-set set own -f rules.conf -f words.data --wait all",
    ));
    for (word, status) in [("first", 200), ("third", 403), ("fourth", 403)] {
        let response = http::get(cluster.nodes[0].proxy, &format!("/?q={word}"), &[]).unwrap();
        assert_eq!(response.status, status, "{word}");
    }
}

#[test]
fn gwnode_reads_its_settings_in_each_encoding() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("settings.toml");
    // With this error, the node does not start.
    fs::write(&file, "grace = \"Käse\"\r\n").unwrap();
    let run = || printed(Command::new(gwnode()).args(["run", "--config"]).arg(&file));

    assert!(run().contains("grace: \"Käse\" is not a duration"));
    assert_decoded(&file, run);
}
