# Makes compose.yaml run only the store, from an image without the console and the libraries for ML.
#
#     echo COMPOSE_FILE=compose.yaml:compose.store.yaml >> .env
#     echo SYNOD_IMAGE=synod:store >> .env
#     docker compose up --wait

services:
  replica-1:
    build:
      args: {EXTRAS: "etcd"}
  console:
    profiles: ["console"] # it is not in this image
