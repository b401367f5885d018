# The application in the manual's pictures. Each service connects to the addresses after its port.
name: shop
x-service: &service
  image: busybox
  dns: 169.254.0.53
  stop_grace_period: 0s
  entrypoint:
    - sh
    - -c
    - httpd -p $$0 -h /etc; sleep 10; while sleep 2; do for to; do timeout 1 wget -qO/dev/null http://$$to/hostname; done; done
services:
  proxy:
    <<: *service
    command: 80 app:8080
    labels: { org.midonet.egress: "app:8080" }
  app:
    <<: *service
    command: 8080 db:5432 api.stripe.com:443 api.github.com:443 tracker.example.net:443
    deploy: { replicas: 3 }
    labels:
      org.midonet.ingress: proxy:8080
      org.midonet.egress: db:5432 api.stripe.com:443 *.github.com:443
  worker:
    <<: *service
    command: 9000 db:5432 queue:5672 app:8080 api.mailgun.net:443
    deploy: { replicas: 2 }
    labels: { org.midonet.egress: "db:5432 queue:5672 api.mailgun.net:443 hooks.slack.com:443" }
  queue:
    <<: *service
    command: "5672"
    labels: { org.midonet.ingress: "worker:5672", org.midonet.egress: none }
  db:
    <<: *service
    command: "5432"
    labels: { org.midonet.ingress: "app:5432 worker:5432", org.midonet.egress: none }
networks:
  default: { driver: midonet }
