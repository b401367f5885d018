# A three-tier application in which each service may use only the connections that it lists:
#
#   anyone ── 8080 ──▶ proxy ──▶ app ──▶ db
#                                 └────▶ api.stripe.com, *.github.com
#
# See docs/how-to/network-policy.md.
services:
  proxy:
    image: ${PROXY_IMAGE:-caddy}
    command: ${PROXY_COMMAND:-caddy reverse-proxy --from :80 --to app:8080}
    ports: ["8080:80"]
    dns: 169.254.0.53
    labels:
      org.midonet.ingress: any:80
      org.midonet.egress: app:8080
  app:
    image: ${APP_IMAGE:-python:3-alpine}
    command: ${APP_COMMAND:-python -m http.server 8080 --directory /srv}
    dns: 169.254.0.53
    labels:
      org.midonet.ingress: proxy:8080
      org.midonet.egress: db:5432 api.stripe.com:443 *.github.com:443
  db:
    image: ${DB_IMAGE:-postgres}
    command: ${DB_COMMAND:-postgres}
    environment: { POSTGRES_PASSWORD: "${DB_PASSWORD:-change-me}" }
    dns: 169.254.0.53
    labels:
      org.midonet.ingress: app:5432
      org.midonet.egress: none
networks:
  default: { driver: midonet }
