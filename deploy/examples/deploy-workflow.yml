# A GitHub Actions workflow that plans on a pull request and applies on a merge. See docs/how-to/deploy-from-git.md.
# The runner needs musterctl and a route or an SSH login to the agents.
# The secret MUSTER_CONTEXT_FILE holds an operator's context file.
name: deploy

"on":
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

# Two merges are never applied at the same time.
concurrency: deploy-${{ github.ref }}

env:
  SELECTOR: owner=shop

jobs:
  deploy:
    runs-on: self-hosted
    steps:
      - uses: actions/checkout@v4

      - name: Validate
        run: musterctl service validate -f services/

      - name: Write the context
        env:
          CONTEXT: ${{ secrets.MUSTER_CONTEXT_FILE }}
        run: |
          umask 077
          printf '%s\n' "$CONTEXT" > "$RUNNER_TEMP/context.toml"

      # Unlike 'service plan', this exits with status 0 if there are changes.
      - name: Plan
        run: musterctl --context "$RUNNER_TEMP/context.toml" service apply -f services/ -l "$SELECTOR" --prune --dry-run

      - name: Apply
        if: github.event_name == 'push'
        run: musterctl --context "$RUNNER_TEMP/context.toml" service apply -f services/ -l "$SELECTOR" --prune --yes
