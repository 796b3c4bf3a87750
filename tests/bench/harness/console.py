"""The requests below /v1 that the pages in node/console send, at first and then every 5 s."""

# Each page sends these.
FRAME = ["cluster", "problems", "rollouts", "teams?limit=500"]
# The pages of one object show the route `r0` and the consumer `c0`.
PAGES = {page: FRAME + paths for page, paths in {
    "overview": ["traffic?since=1h&limit=10", "consumers?traffic=1h&q=errors%3E0&sort=-errors&limit=5",
                 "traffic/series?since=1h", "history?limit=100", "switches"],
    "routes": ["routes?sort=-requests&limit=50&traffic=1h"],
    "route": ["routes/r0", "routes?q=name=r0", "traffic/series?route=r0&since=1h", "history?route=r0&limit=10",
              *(f"traffic?route=r0&since=1h&by={by}" for by in ("consumer", "status", "reason,policy", "node"))],
    "consumers": ["consumers?limit=50&traffic=1h", "keys?q=consumer=c0,c1&limit=10000",
                  "limits?limit=1000&consumers=c0,c1", "usage?limit=1000&consumers=c0,c1"],
    "consumer": ["consumers/c0", "traffic/series?consumer=c0&since=1h", "traffic?consumer=c0&since=1h&limit=300",
                 "keys?q=consumer=c0&last_use=true", "limits?limit=1000&consumer=c0", "usage?limit=1000&consumer=c0",
                 "history?consumer=c0&limit=10"],
    "upstreams": ["health/targets", "traffic?by=target&since=1h&limit=1000"],
    "requests": ["requests"],
    "config": ["policies?limit=50"],
    "switches": ["switches", "limits?limit=1000"],
    "cluster": ["traffic?by=node&since=1h&limit=1000"],
    "history": ["history?limit=500"],
}.items()}
