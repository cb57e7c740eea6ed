site_name: Synod
site_description: A replicated key-value store with pluggable consensus, its benchmark lab, and an ML metadata store on top
site_dir: build/site
use_directory_urls: false # the built site also works from the file system
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false # no requests to other hosts
  features: [navigation.tabs, navigation.footer, content.code.copy, search.highlight, toc.follow]
  palette:
    - { media: "(prefers-color-scheme: light)", scheme: default, primary: indigo }
    - { media: "(prefers-color-scheme: dark)", scheme: slate, primary: indigo }
extra_css: [site.css]

hooks: [scripts/docs_reference.py]
plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            extensions: [scripts/docs_api.py]
            docstring_options: { warn_missing_types: false, warn_unknown_params: false } # "a, b: ..." is fine
            filters: ["!^_"]
            heading_level: 3
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            show_symbol_type_heading: true

markdown_extensions:
  - attr_list
  - pymdownx.highlight
  - pymdownx.superfences
  - tables
  - toc:
      permalink: true
      toc_depth: 3

nav:
  - Home: index.md
  - Concepts:
      - choosing.md
      - guarantees.md
      - concepts.md
  - Tutorials:
      - Run a cluster: tutorials/operator.md
      - Compare protocols: tutorials/researcher.md
      - Track a training run: tutorials/ml-engineer.md
  - How-to:
      - Operate:
          - how-to/cluster.md
          - how-to/docker.md
          - how-to/helm.md
          - how-to/production.md
          - how-to/members.md
          - how-to/choose-a-backup.md
          - how-to/backup.md
          - how-to/restore-a-prefix.md
          - how-to/upgrade.md
          - how-to/switch-protocol.md
          - how-to/local-reads.md
          - how-to/disks.md
          - how-to/security.md
          - how-to/teams.md
          - how-to/quotas.md
          - how-to/single-sign-on.md
          - how-to/monitoring.md
          - how-to/troubleshooting.md
          - how-to/large-requests.md
      - Program:
          - how-to/client.md
          - how-to/etcd.md
          - how-to/kubernetes.md
      - Machine learning:
          - how-to/tracking.md
          - how-to/choose-a-store.md
          - how-to/porting.md
          - how-to/frameworks.md
          - how-to/promotions.md
          - how-to/release-a-model.md
          - how-to/webhooks.md
          - how-to/pipeline.md
          - how-to/protect.md
          - how-to/compute-cluster.md
          - how-to/mlflow.md
          - how-to/traces.md
          - how-to/optuna.md
          - how-to/import.md
          - how-to/leave-for-mlflow.md
          - how-to/files.md
          - how-to/media.md
          - how-to/move-and-back-up.md
          - how-to/metadata.md
          - how-to/console.md
          - how-to/space.md
          - how-to/datasets.md
          - how-to/check-data.md
          - how-to/explore-data.md
          - how-to/error-detection.md
          - how-to/model-inspection.md
      - Research:
          - how-to/benchmarks.md
          - how-to/many-hosts.md
          - how-to/choose-a-protocol.md
          - how-to/simulate.md
          - how-to/check-a-history.md
          - how-to/write-a-protocol.md
          - how-to/wrap-a-protocol.md
  - Reference:
      - Interfaces:
          - reference/python-api.md
          - reference/datasets-api.md
          - reference/protocol-api.md
          - reference/cli.md
          - reference/configuration.md
          - reference/extras.md
          - reference/stability.md
          - reference/upgrade-notes.md
      - Store:
          - reference/replicas.md
          - reference/access.md
          - reference/backups.md
          - reference/etcd.md
          - reference/metrics.md
          - reference/helm.md
      - Machine learning:
          - reference/tracking.md
          - reference/metadata.md
          - reference/mlflow.md
          - reference/console.md
          - reference/storage.md
          - reference/data-formats.md
          - reference/error-detection.md
      - Research:
          - reference/protocols.md
          - reference/comparison.md
          - reference/topologies.md
          - reference/benchmarks.md
          - reference/history.md
          - reference/performance.md
          - reference/study.md
  - Internals:
      - internals/architecture.md
      - internals/consensus.md
      - internals/node.md
      - internals/state-machine.md
      - internals/storage.md
      - internals/transport.md
      - internals/rpc.md
      - internals/etcd-gateway.md
      - internals/client.md
      - internals/metadata.md
      - internals/derived-index.md
      - internals/simulator.md
      - internals/store-simulator.md
      - internals/benchmark-harness.md
  - Glossary: glossary.md
