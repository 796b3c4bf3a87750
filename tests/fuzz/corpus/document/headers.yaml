version: 1
upstreams: {blue: {targets: [{address: "10.0.0.1:80"}]}}
routes: {all: {upstream: blue}}
