# `make site` builds the manual into build/site.
site_name: Holdfast
site_description: A consistent cache for the settings of device fleets
site_dir: build/site
strict: true
validation: {omitted_files: warn, absolute_links: warn, unrecognized_links: warn, anchors: warn}
not_in_nav: |
  /internals/
  /repository/
hooks: [tests/repo/site_links.py]
extra_css: [site.css]

theme:
  name: material
  font: false  # so that the site loads nothing from other hosts
  features: [content.code.copy, navigation.footer, navigation.sections, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 4
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # the anchors of GitHub

plugins:
  - search:
      separator: '[\s\-,:!=\[\]()"`/]+|\.(?!\d)'
  - mkdocstrings:
      handlers:
        python:
          paths: [client]
          options:
            extensions: [tests/repo/site_api.py]
            filters: ["!^_"]
            heading_level: 2
            inherited_members: [close, hold, next]  # public methods of private base classes
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            docstring_section_style: list
            docstring_options: {warn_missing_types: false}

nav:
  - Overview: README.md
  - Start:
      - Run a fleet: start.md
      - Keys and read levels: start-keys.md
      - Concepts: concepts.md
      - Consistency and retries: consistency.md
  - Clients:
      - Python: clients/python.md
      - Go: clients/go.md
      - Java: clients/java.md
      - Node.js: clients/node.md
      - gRPC: clients/grpc.md
      - HTTP: clients/http.md
      - Testing: clients/testing.md
  - Uses:
      - Devices: guide/devices.md
      - Firmware and MQTT: guide/firmware.md
      - Groups: guide/groups.md
      - Rollouts: guide/rollouts.md
      - Workers: guide/workers.md
      - Follow a table: guide/following.md
      - Caching in Python: guide/caching.md
      - Caching in Go, Java and Node.js: guide/caching-packages.md
      - Django: guide/django.md
      - Locks and rate limits: guide/locks.md
      - Changes: guide/changes.md
      - Write-behind: guide/write-behind.md
      - Importing: guide/importing.md
  - Operate:
      - Install: operations/install.md
      - Kubernetes: operations/kubernetes.md
      - Security: operations/security.md
      - Maintenance: operations/maintenance.md
      - Monitoring: operations/monitoring.md
      - Runbooks: operations/runbooks.md
      - Capacity: operations/capacity.md
      - Measurements: measurements.md
      - Backup and recovery: operations/backup.md
      - Regions: operations/regions.md
      - Upgrade: operations/upgrade.md
  - Reference:
      - Command line: reference/cli.md
      - Configuration: reference/config.md
      - Errors: reference/errors.md
      - Metrics: reference/metrics.md
      - Limits: reference/limits.md
      - Fleets:
          - Devices: reference/devices.md
          - Firmware: reference/firmware.md
          - Rollouts: reference/rollouts.md
          - Files and sources: reference/importing.md
      - Jobs:
          - Workers: reference/workers.md
          - Followed tables: reference/following.md
          - Write-behind: reference/write-behind.md
          - Change queues: reference/changes.md
      - Clients:
          - Client libraries: reference/clients.md
          - gRPC and HTTP calls: reference/calls.md
          - Stream protocol: reference/stream.md
          - Retries, timeouts and clocks: reference/timing.md
          - Development cluster: reference/dev.md
      - Caches:
          - Python and Django: reference/caching.md
          - Python frameworks: reference/frameworks.md
          - Spring Boot: reference/spring.md
      - Operations:
          - Hosts and proxies: reference/hosts.md
          - Kubernetes: reference/kubernetes.md
          - Access: reference/access.md
          - Quotas and memory: reference/quotas.md
          - Findings and events: reference/status.md
          - Console: reference/console.md
          - Traces and client metrics: reference/telemetry.md
          - Backups: reference/backups.md
          - Mirrors: reference/mirrors.md
          - Defaults from before groups: reference/old-defaults.md
      - Python API:
          - Client: reference/api.md
          - reference/api/blocking.md
          - reference/api/types.md
          - reference/api/errors.md
          - reference/api/devices.md
          - reference/api/groups.md
          - reference/api/rollouts.md
          - reference/api/caches.md
          - reference/api/locks.md
          - reference/api/changes.md
          - reference/api/admin.md
          - reference/api/testing.md
  - Internals: internals/README.md
