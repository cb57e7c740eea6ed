# Adds TLS to compose.yaml: mutual between the replicas, and for clients and the console. It needs Compose 2 or later.
#
#     echo COMPOSE_FILE=compose.yaml:compose.tls.yaml >> .env
#     docker compose up --wait
#     docker compose cp certificates:/certs .     # clients need authority.pem
#
# The first start creates a certificate authority, whose key only the service `certificates` mounts. Each server has a
# volume for its own key, and the volume `certificates` has what a client needs. Append `:compose.mtls.yaml` to require
# client certificates too.

x-client: &client
  SYNOD_TLS_AUTHORITY: /certs/authority.pem

x-secured: &secured
  depends_on: {certificates: {condition: service_completed_successfully}}

x-settings: &settings
  <<: *client
  SYNOD_SECURITY_ALLOW_PLAIN_TEXT: "false"
  SYNOD_SECURITY_ALLOW_ANONYMOUS: "true" # until `synod auth enable`: the console and the host count as other machines
  SYNOD_SECURITY_PEER_AUTHORITY: /certs/authority.pem
  SYNOD_ARTIFACT_ROOT_CONSOLES: "https://127.0.0.1:${CONSOLE_PORT:-8400},https://console:8400"

services:
  certificates:
    image: ${SYNOD_IMAGE:-synod:local}
    pull_policy: never
    entrypoint: ["python3", "-m", "deploy.compose_certificates"]
    network_mode: none
    cap_drop: ["ALL"]
    security_opt: ["no-new-privileges:true"]
    healthcheck: {disable: true}
    volumes:
      - authority:/data
      - certificates:/certs
      - certificates-1:/servers/replica-1
      - certificates-2:/servers/replica-2
      - certificates-3:/servers/replica-3
      - certificates-console:/servers/console
      - certificates-backup:/servers/backup
      # For the replicas' ids
      - data-1:/replicas/replica-1:ro
      - data-2:/replicas/replica-2:ro
      - data-3:/replicas/replica-3:ro

  replica-1:
    <<: *secured
    volumes: ["certificates-1:/certs:ro"]
    environment:
      <<: *settings
      SYNOD_SECURITY_PEER_CERTIFICATE: /certs/replica-1.pem
      SYNOD_SECURITY_PEER_KEY: /certs/replica-1.key
      SYNOD_SECURITY_CLIENT_CERTIFICATE: /certs/replica-1.pem
      SYNOD_SECURITY_CLIENT_KEY: /certs/replica-1.key
  replica-2:
    <<: *secured
    volumes: ["certificates-2:/certs:ro"]
    environment:
      <<: *settings
      SYNOD_SECURITY_PEER_CERTIFICATE: /certs/replica-2.pem
      SYNOD_SECURITY_PEER_KEY: /certs/replica-2.key
      SYNOD_SECURITY_CLIENT_CERTIFICATE: /certs/replica-2.pem
      SYNOD_SECURITY_CLIENT_KEY: /certs/replica-2.key
  replica-3:
    <<: *secured
    volumes: ["certificates-3:/certs:ro"]
    environment:
      <<: *settings
      SYNOD_SECURITY_PEER_CERTIFICATE: /certs/replica-3.pem
      SYNOD_SECURITY_PEER_KEY: /certs/replica-3.key
      SYNOD_SECURITY_CLIENT_CERTIFICATE: /certs/replica-3.pem
      SYNOD_SECURITY_CLIENT_KEY: /certs/replica-3.key

  console:
    <<: *secured
    volumes: ["certificates-console:/certs:ro"]
    command: >-
      console --host 0.0.0.0 --allow-host console --certificate /certs/console.pem --key /certs/console.key
      --metrics-listen 0.0.0.0:8401 ${CONSOLE_FLAGS:-}
    environment: *client
  backup:
    <<: *secured
    volumes: ["certificates-backup:/certs:ro"]
    environment: *client

volumes:
  authority:
  certificates:
  certificates-1:
  certificates-2:
  certificates-3:
  certificates-console:
  certificates-backup:
