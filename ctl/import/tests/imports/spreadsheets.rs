//! Tables of consumers, as spreadsheets save them and as people damage them.

use import::{Options, Sheet, SheetError, SheetOptions};
use serde_json::{Value, json};

const KEY: &str = "7Zx4Tm2q9LwB7v1K";
const CLEAN: &str = "Customer ID,API key,Plan,Email\nC-4711,KEY,Gold Plan,Zoë B\n007,,Free,\n";

fn named() -> SheetOptions {
    SheetOptions {
        name: Some("Customer ID".to_owned()),
        key: Some("API key".to_owned()),
        group: Some("Plan".to_owned()),
        labels: vec!["Email".to_owned()],
        is_verbatim: false,
    }
}

/// Reads a table in which `KEY` stands for a key, and asserts that no message has that key.
fn read(text: &str, options: &SheetOptions) -> Result<Sheet, SheetError> {
    let result = import::consumers(&text.replace("KEY", KEY), options);
    assert!(!format!("{result:?}").contains(KEY), "{text}");
    result
}

fn read_default(text: &str) -> Result<Sheet, SheetError> {
    read(text, &SheetOptions::default())
}

fn cells(sheet: &Sheet) -> Value {
    let rows = sheet.rows.iter();
    rows.map(|row| json!([row.consumer, row.key, row.groups, row.labels]))
        .collect()
}

#[test]
fn each_form_of_a_table_gives_the_same_rows() {
    let expected = json!([
        ["C-4711", KEY, ["Gold Plan"], {"email": "Zoë B"}],
        ["007", null, ["Free"], {}],
    ]);
    for text in [
        CLEAN.to_owned(),
        CLEAN.trim_end().to_owned(),
        CLEAN.replace(',', ";"),
        CLEAN.replace(',', "\t"),
        CLEAN.replace(',', " , "),
        CLEAN.replace(' ', "\u{a0}").replace(',', "\u{a0},"),
        CLEAN.replace('\n', "\r\n"),
        CLEAN.replace('\n', "\r"),
        CLEAN.replace('\n', ",,\n"),
        CLEAN.replace('\n', ",\n").replace("Email,", "Email"),
        CLEAN.replace('\n', "\n\n  \n,,,\n"),
        CLEAN.replace("Free,", "Free"),
        CLEAN.replace("Customer ID", "CUSTOMER id"),
        CLEAN.replace("007", "'007").replace("KEY", "'KEY"),
        CLEAN.replace("007", "=\"007\"").replace("KEY", " \"KEY\""),
        CLEAN.replace("Zoë B", "\"Zoe\u{308}\r\nB\""),
        CLEAN.replace("007", "Customer ID,API key,Plan,Email\n007"),
        format!("\u{feff}{CLEAN}"),
        format!("sep=;\n{}", CLEAN.replace(',', ";")),
        format!("Plan,,,\n# Exported: today; by me\n,,,\n{CLEAN}"),
        "Email,Plan,City,API key,Customer ID\nZoë B,Gold Plan,\"Ulm, \"\"DE\"\"\",KEY,C-4711\n\
         ,Free,,,007"
            .to_owned(),
    ] {
        let sheet = read(&text, &named()).unwrap();
        assert!(sheet.errors.is_empty(), "{text:?}: {:?}", sheet.errors);
        assert_eq!(cells(&sheet), expected, "{text:?}");
    }
}

#[test]
fn columns_have_default_names_and_the_others_are_listed() {
    let sheet =
        read_default("Title\nName,City,Key,label:Cost Center,Group\na,Ulm,KEY,7,b").unwrap();
    assert_eq!(
        cells(&sheet),
        json!([["a", KEY, ["b"], {"cost-center": "7"}]])
    );
    assert!(sheet.notes[0].contains("above the header in line 2"));
    assert_eq!(sheet.notes[1], "Unused columns: `City`");
}

#[test]
fn rows_have_the_lines_of_the_file() {
    let text = "Title\n\nname,note\na,\"x\n\ny\"\n\n,\nb,\n\n\nc,";
    for end in ["\n", "\r\n", "\r"] {
        let sheet = read_default(&text.replace('\n', end)).unwrap();
        let lines: Vec<usize> = sheet.rows.iter().map(|row| row.line).collect();
        assert_eq!(lines, [4, 9, 12]);
    }
}

#[test]
fn a_file_that_is_unusable_as_a_whole_is_refused_with_its_cause() {
    for (text, cause) in [
        ("", "no rows"),
        ("name,key\n,\n", "no rows"),
        (
            "customer_id,API key\na,KEY",
            "are: `customer_id`, `API key`",
        ),
        ("acme,KEY\n", "are: `acme`, column 2"),
        ("acme|KEY\n", "are: column 1"),
        ("name,key,Key\na,,KEY", "several columns"),
        ("name,label:a b,label:A-B\na,,", "the same label"),
        ("name,label:?\na,", "no name for a label"),
        ("name,note\na,\"x\nb,y\n", "line 2 has a quote"),
        ("name,note\na,\"x\nb,\"y\"\n", "line 2 has a quote"),
        ("name,key,note\na,,\"x\nb,KEY,5\"\n", "line 2 has a quote"),
        ("name,key\na,\nb,\"KEY", "line 3 has a quote"),
    ] {
        let error = read_default(text).unwrap_err().to_string();
        assert!(error.contains(cause), "{text:?}: {error}");
    }

    let error = read(&CLEAN.replace("Plan,E", "Tier,E"), &named()).unwrap_err();
    assert!(error.to_string().contains("no column `Plan`"), "{error}");
    let mut options = named();
    options.labels.push("API key".to_owned());
    let error = read(CLEAN, &options).unwrap_err();
    assert!(error.to_string().contains("can't also be"), "{error}");
}

#[test]
fn all_damaged_rows_are_named_and_none_is_used() {
    let issued = model::key::generate(&[0; 30]).unwrap();
    let issued = format!("{issued};;;");
    let cases = [
        ("a;KEY;;x;y", "more cells"),
        ("a;b;KEY;;", "more cells"),
        ("a,KEY", "lacks the separator"),
        (";KEY;;", "is empty"),
        ("a;1.23E+17;;", "rounded"),
        ("a;1,23E+17;;", "rounded"),
        ("1E+17;KEY;;", "rounded"),
        ("KEY;CUST-0004711;;", "swapped"),
        ("a;CUST-0004711;;KEY", "swapped"),
        (issued.as_str(), "swapped"),
        ("a;KEY;Pro+;", "only in a symbol"),
    ];
    let rows = cases.map(|(row, _)| row).join("\n");
    let sheet = read_default(&format!("name;key;group;label:a\ngood;;pro;\n{rows}")).unwrap();

    assert_eq!(sheet.rows.len(), 1);
    assert_eq!(sheet.errors.len(), cases.len());
    for ((line, error), (_, cause)) in (3..).zip(&sheet.errors).zip(cases) {
        assert_eq!(error.path, format!("line {line}"));
        assert!(error.message.contains(cause), "{error}");
    }
}

#[test]
fn a_random_id_and_a_key_that_begins_like_a_comment_are_accepted() {
    let sheet = read_default("name,key\n9f0c2b7e-0f5d-4a57-8a6e-2b2f4f0f8c1d,//KEY").unwrap();
    assert!(sheet.rows[0].verbatim);
}

#[test]
fn the_script_for_kong_has_one_table_with_each_key_unchanged() {
    let keys = ["'quoted-key'", "=\"formula\"", "a,b;c\"d-1234", "END0-key"];
    let credentials = keys.map(|key| json!({"key": key}));
    let config = json!({"_format_version": "3.0", "services": [], "consumers": [
        {"username": "Ann", "keyauth_credentials": credentials},
        {"username": "bob", "keyauth_credentials": [{"key": KEY}, {"key": "END0-key"}]},
    ]});
    let imported = import::kong("kong.yml", &config.to_string(), &Options::default()).unwrap();
    let mut findings = imported.findings.iter().map(ToString::to_string);
    assert!(findings.any(|text| text.contains("is also a credential of ann")));

    assert_eq!(imported.credentials.matches("\ngwctl ").count(), 1);
    let (_, table) = imported.credentials.split_once("<<'END1'\n").unwrap();
    let sheet = read_default(table.strip_suffix("END1\n").unwrap()).unwrap();
    let pairs: Vec<String> = sheet
        .rows
        .iter()
        .map(|row| format!("{} {}", row.consumer, row.key.as_deref().unwrap()))
        .collect();
    assert_eq!(pairs[..4], keys.map(|key| format!("ann {key}")));
    assert_eq!(pairs[4..], [format!("bob {KEY}")]);
}

#[test]
fn a_key_with_the_format_of_the_random_keys_passes_unless_it_is_a_placeholder() {
    let text = "name,key\na,KEY+/a1\nb,KEYb2c3\nc,KEYd4e5\n\
                9f0c2b7e-0f5d-4a57-8a6e-2b2f4f0f8c1d,ZsyAWirrEESKdYItBsd2\n\
                d,/abc/7Zx4Tm2q9LwB7v1\ne,changeme\nf,PutYourApiKeyInThere\n\
                g,ask_the_sales_people\n";
    let sheet = read_default(text).unwrap();
    assert_eq!(sheet.errors, []);
    let vouched = sheet.rows.iter().filter(|row| row.verbatim);
    assert_eq!(vouched.map(|row| row.line).collect::<Vec<_>>(), [5, 6]);
    assert!(sheet.warnings[0].ends_with("same format (1 row): line 5"));

    let verbatim = SheetOptions {
        is_verbatim: true,
        ..SheetOptions::default()
    };
    let sheet = read(text, &verbatim).unwrap();
    assert!(sheet.warnings[0].ends_with("guess (3 rows): line 7, 8, 9"));

    let alone = read_default("name,key\na,KEYb2c3\nb,ZsyAWirrEESKdYItBsd2").unwrap();
    assert!(!alone.rows[1].verbatim);
}

#[test]
fn rows_without_a_group_and_a_footer_are_named() {
    let sheet = read_default("name,key,group\na,,free\na,KEY1,\nb,KEY2,\nTotal,,").unwrap();
    assert_eq!(sheet.warnings.len(), 2);
    assert!(sheet.warnings[0].ends_with("requires one (1 row): line 4"));
    assert!(sheet.warnings[1].ends_with("Total (1 row): line 5"));

    for text in ["name\na", "name,key\na,KEY"] {
        assert!(read_default(text).unwrap().warnings.is_empty(), "{text}");
    }
}
