# Paths are those of the directory that pages.py writes.
site_name: leasehold
site_description: Distributed locks with fencing tokens, on the servers that you already run
docs_dir: pages
site_dir: html
use_directory_urls: false
extra_css: [style.css]

theme:
  font: false
  features: [content.code.copy, navigation.footer, search.highlight, toc.follow]
  icon: { logo: lucide/lock }

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - sane_lists
  - toc:
      permalink: true
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          options:
            allow_inspection: false
            docstring_section_style: list
            filters: ["!^_"]
            inherited_members: true
            members_order: source
            group_by_category: false
            separate_signature: true
            show_if_no_docstring: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            signature_crossrefs: true

nav:
  - Overview: README.md
  - Tutorial: docs/tutorial.md
  - docs/installing.md
  - docs/concepts.md
  - Safety: docs/safety.md
  - Tasks:
      - docs/lost-locks.md
      - docs/fencing.md
      - docs/transactions.md
      - docs/scheduled-jobs.md
      - docs/semaphores.md
      - docs/election.md
      - docs/deployments.md
      - docs/pipelines.md
      - docs/testing.md
      - docs/migrating.md
      - docs/recipes.md
  - Interfaces:
      - docs/command.md
      - docs/rust.md
      - docs/python.md
      - docs/java.md
      - docs/typescript.md
      - HTTP: docs/service-api.md
  - Frameworks:
      - docs/axum.md
      - docs/spring-boot.md
      - docs/django.md
      - docs/fastapi.md
      - docs/celery.md
      - docs/nestjs.md
      - docs/node-orms.md
  - Engines:
      - docs/choosing-an-engine.md
      - URLs, TLS and options: docs/engines/README.md
      - docs/hosted.md
      - docs/engines/sqlite.md
      - docs/engines/postgres.md
      - docs/engines/postgres-advisory.md
      - docs/engines/mysql.md
      - docs/engines/mysql-getlock.md
      - docs/engines/redis.md
      - docs/engines/redlock.md
      - docs/engines/etcd.md
      - docs/engines/zookeeper.md
      - docs/engines/consul.md
      - docs/engines/dynamodb.md
      - docs/engines/s3.md
      - docs/engines/kubernetes.md
      - docs/engines/service.md
  - Operating:
      - docs/configuration.md
      - docs/kubernetes.md
      - docs/service.md
      - docs/service-access.md
      - docs/monitoring.md
      - docs/troubleshooting.md
  - Reference:
      - docs/reference/locks.md
      - docs/reference/jobs.md
      - docs/reference/command.md
      - docs/reference/run.md
      - docs/reference/json.md
      - docs/reference/environment.md
      - docs/reference/configuration.md
      - docs/reference/limits.md
      - docs/reference/metrics.md
      - docs/languages.md
      - docs/reference/rust.md
      - docs/reference/python.md
      - docs/reference/java.md
      - docs/reference/spring.md
      - docs/reference/typescript.md
      - docs/checks.md
  - API references:
      - All languages: docs/api.md
      - Python: python/locks.md
      - Python, asyncio: python/aio.md
      - Python, other modules: python/modules.md
  - Project:
      - CHANGELOG.md
      - docs/upgrading.md
      - dev/compat/README.md
      - docs/benchmarks.md
      - ARCHITECTURE.md
      - docs/adr/README.md
      - SECURITY.md
      - CONTRIBUTING.md
      - docs/releasing.md
