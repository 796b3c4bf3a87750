version: 1
policies:
  p: {type: x, a: 1.5e300, b: 0x10, c: .inf, d: -0.0, e: 1_000, f: 18446744073709551615, g: 1e23}
