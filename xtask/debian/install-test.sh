#!/bin/sh
# Run by `cargo xtask package deb --test` in a container with systemd: the life cycle of the package and its service.
set -eu
wait_until_ready() { timeout 120 sh -c 'until nodetool ready; do sleep 0.2; done'; }
# A minimal system has no HTTP client.
http_get() { bash -c 'exec 3<> /dev/tcp/127.0.0.1/9040 && printf "GET %s HTTP/1.0\r\nHost: localhost\r\n\r\n" "$0" >&3 && cat <&3' "$1"; }
cd /srv
dpkg -i dunlin.deb
dunlin certs init --dir ca
dunlin certs issue n1 --dir ca
install -m 640 -g dunlin ca/ca.crt ca/n1.crt ca/n1.key /etc/dunlin/certs/
sed -i "s/^default_replication_factor = .*/default_replication_factor = 1/" /etc/dunlin/dunlin.toml
dunlin check-config /etc/dunlin/dunlin.toml
systemctl enable --now dunlin
wait_until_ready
dunlin put alice "3 apples"
systemctl reload dunlin
systemctl restart dunlin
wait_until_ready
test "$(dunlin get alice)" = "3 apples"
test "$(http_get /v1/dunlin/kv/alice | tail -n 1)" = "3 apples"
systemctl status --no-pager dunlin
systemctl stop dunlin
test "$(systemctl show -P Result dunlin)" = success
dpkg --purge dunlin
test -d /var/lib/dunlin/commitlog
test ! -e /etc/dunlin/dunlin.toml
