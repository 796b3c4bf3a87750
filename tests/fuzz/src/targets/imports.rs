//! Configs of other gateways. Every input is either translated or rejected, and comments that quote
//! the old config must not inject content into the document. The rows of a spreadsheet of consumers
//! have distinct lines of the file.

use import::{Options, SheetOptions};
use model::{Name, document};

pub(super) fn fuzz(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let options = Options::default();
    let upstream = Name::new("api").expect("this is a name");
    let results = [
        import::kong("old", text, &options),
        import::nginx("old", text, &|_: &str| Vec::new(), &options),
        import::traefik(&[("old", text)], &|_| None, &options),
        import::gateway_api("old", text, &options),
        import::openapi("old", text, &upstream, &options),
    ];
    for imported in results.into_iter().flatten() {
        assert!(imported.closed <= imported.routes);
        if let Ok(read) = document::parse(&imported.document) {
            assert_eq!(read, imported.value, "{}", imported.document);
        }
    }

    if let Ok(sheet) = import::consumers(text, &SheetOptions::default()) {
        let lines = base::text_file::lines(text).count();
        assert!(sheet.rows.is_sorted_by(|row, next| row.line < next.line));
        assert!(sheet.rows.iter().all(|row| row.line <= lines));
    }
}
