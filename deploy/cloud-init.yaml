#cloud-config
# The user data of all machines of a cluster: see docs/recipes/cloud.md.
# Replace SECRET, the addresses in `join`, and the URL of the package.
write_files:
  - path: /root/phalanx/join-secret
    permissions: "0600"
    content: SECRET
  - path: /root/phalanx/settings.toml
    content: |
      proxy = "0.0.0.0:80"
      proxy_tls = "0.0.0.0:443"
      # The load balancer checks /readyz on this port. The delay lets it drain a stopping node.
      admin = "0.0.0.0:9000"
      shutdown_delay = "15s"
      bootstrap = "auto"
      join = "10.0.0.11:7000,10.0.0.12:7000,10.0.0.13:7000"
      join_secret_file = "/etc/phalanx/join-secret"
      cluster_size = 3
runcmd:
  - set -e
  - curl --fail --silent --show-error --retry 5 -o /tmp/phalanx.deb https://files.example/phalanx_0.4.0-1_amd64.deb
  - apt-get install -y -o DPkg::Lock::Timeout=300 /tmp/phalanx.deb
  - install -o phalanx -m 600 /root/phalanx/join-secret /etc/phalanx/
  - install -m 644 /root/phalanx/settings.toml /etc/phalanx/
  - systemctl restart phalanx
