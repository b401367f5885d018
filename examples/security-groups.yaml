# Two networks behind one virtual router, security groups, and a published service:
#
#   outside ── 8080 ──▶ web (group web) ── shop-front ── router shop ── shop-back ── db (group db)
#
# The groups are chains of the topology, which you create before the first `docker compose up`:
#
#   midonet cli -e 'chain create name web' -e 'ip-address-group create name web' \
#               -e 'chain web add rule proto tcp dst-port 80 type accept' \
#               -e 'chain create name db' \
#               -e 'chain db add rule ip-address-group-src web proto tcp dst-port 5432 type accept'
services:
  web:
    image: ${WEB_IMAGE:-nginx}
    command: ${WEB_COMMAND:-nginx -g "daemon off;"}
    labels: { org.midonet.security-groups: web }
    ports: ["8080:80"]
    networks:
      front: {}
  db:
    image: ${DB_IMAGE:-postgres}
    command: ${DB_COMMAND:-postgres}
    labels: { org.midonet.security-groups: db }
    environment: { POSTGRES_PASSWORD: "${DB_PASSWORD:-change-me}" }
    networks:
      back:
        ipv4_address: 10.42.0.10
networks:
  front:
    name: shop-front
    driver: midonet
    driver_opts: { org.midonet.router: shop }
    ipam: { driver: midonet, config: [{ subnet: 10.41.0.0/24 }] }
  back:
    name: shop-back
    driver: midonet
    driver_opts: { org.midonet.router: shop }
    ipam: { driver: midonet, config: [{ subnet: 10.42.0.0/24 }] }
