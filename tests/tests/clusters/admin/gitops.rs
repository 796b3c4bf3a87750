//! Tests the files of the recipe "Config in Git" with a real node.

use std::path::Path;

use phalanx_tests::gwctl::formed;

use crate::cli::doc_examples::blocks;

/// Writes each example of the recipe that begins with a file name in a comment.
fn write_examples(dir: &Path) {
    let recipe = include_str!("../../../../docs/recipes/gitops.md");
    for text in blocks(recipe)
        .into_iter()
        .map(|block| block.text)
        .filter(|text| text.starts_with("# "))
    {
        let path = dir.join(&text.lines().next().unwrap()[2..]);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
}

#[test]
fn environments_share_files_and_errors_name_their_lines() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    write_examples(dir.path());
    let root = dir.path().display();
    let files = |name: &str| {
        format!("-f {root}/common -f {root}/{name} --values {root}/values/{name}.yaml")
    };
    let staging = files("staging");
    let production = files("production");

    let applied = gwctl.run(&format!("apply {staging} --prune"));
    assert!(
        applied.code == 0 && applied.err.contains("Cluster: context test"),
        "{}",
        applied.err
    );

    gwctl.must(&format!("plan {staging} --prune --exit-code"));
    let plan = gwctl.run(&format!("plan {production} --prune --exit-code"));
    assert!(
        plan.code == 8 && plan.out.contains("limit.requests: 10 -> 500"),
        "{}{}",
        plan.out,
        plan.err
    );
    let explain = format!("route explain GET http://api.example.com/stock {production}");
    assert!(gwctl.must(&explain).contains("stock -> forward to stock"));

    gwctl.fails(
        &format!("plan -f {root}/common"),
        1,
        "stock.yaml:10: the value \"rate\" is not set",
    );
    let error = "stock.yaml:10: policies.per-address.limit";
    gwctl.fails(&format!("apply {staging} --value rate=fast"), 1, error);
    gwctl.fails(&format!("{explain} --value rate=fast"), 1, error);
}
