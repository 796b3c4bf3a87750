version: !!int "1"
routes: !x {}
