version: 1
routes:
  r:
    respond:
      status: 200
      body: |+
        a
         b

      headers: {x: "\u00e9\x41", y: 'it''s'}
