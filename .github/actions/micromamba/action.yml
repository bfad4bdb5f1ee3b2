name: micromamba
description: Puts micromamba on the PATH. The tests install some servers with it, and in CI a skipped test fails.

runs:
  using: composite
  steps:
    # GitHub's Ubuntu images come with Miniconda.
    - shell: bash
      run: |
        "$CONDA/bin/conda" create --yes --quiet --prefix "$RUNNER_TEMP/micromamba" --override-channels --channel conda-forge micromamba
        mkdir "$RUNNER_TEMP/bin"
        ln -s "$RUNNER_TEMP/micromamba/bin/micromamba" "$RUNNER_TEMP/bin/"
        echo "$RUNNER_TEMP/bin" >> "$GITHUB_PATH"
