# Functions for the scripts that emulate a platform. Everything is unpacked in the cache; nothing is installed.
set -euo pipefail
cd "$(dirname "$0")/../.."

CHECKOUT=$PWD
CACHE=$(realpath --canonicalize-missing "${KIEL_CACHE:-.cache}/platforms")
# The host's Python, with pip and Cython.
HOST_PYTHON=$(realpath --no-symlinks "${HOST_PYTHON:-.venv/bin/python}")
EXTENSIONS=(kiel/protocol/compiled kiel/protocol/records/compiled)
# kiel is not installed, so pytest cannot find its plugin through the entry point.
PYTEST=(-m pytest -q -p kiel.testing.pytest_plugin -p no:cacheprovider --timeout 600)
unset PYTHONPATH PYTHONDONTWRITEBYTECODE KIEL_PURE

require() {
    for program in "$@"; do
        command -v "$program" >/dev/null || { echo "$0 requires $program. See .ci/README.rst." >&2; exit 1; }
    done
}

# cached DIRECTORY FUNCTION INPUT...
# Calls FUNCTION with an empty DIRECTORY, unless it has already succeeded with the same code and INPUT files.
cached() {
    local directory=$1 function=$2 key
    shift 2
    key=$(declare -f "$function" | cat - "$@" | sha256sum)
    if [ "$key" != "$(cat "$directory/stamp" 2>/dev/null)" ]; then
        echo "Preparing $directory ..."
        rm -rf "$directory"
        mkdir -p "$directory"
        "$function" "$directory"
        echo "$key" >"$directory/stamp"
    fi
}

# unpack_debian DIRECTORY ARCHITECTURE download|install PACKAGE...
# "install" includes the dependencies that the host lacks. apt works on a private copy of its state.
unpack_debian() {
    local directory=$1 architecture=$2 state=$1/apt
    shift 2
    mkdir -p "$state/lists/partial" "$state/archives/partial"
    touch "$state/status"
    if [ "$architecture" = "$(dpkg --print-architecture)" ]; then
        cp /var/lib/dpkg/status "$state"
    fi
    local apt=(
        apt-get -qq -o "APT::Architecture=$architecture" -o "APT::Architectures=$architecture"
        -o "Dir::State=$state" -o "Dir::State::status=$state/status" -o "Dir::Cache=$state"
    )
    "${apt[@]}" --error-on=any update
    (cd "$state/archives" && "${apt[@]}" --download-only --no-install-recommends "$@")
    for package in "$state"/archives/*.deb; do
        dpkg-deb --extract "$package" "$directory"
    done
    rm -r "$state"
}

# pip_install DIRECTORY ARGUMENT...
pip_install() {
    PIP_ROOT_USER_ACTION=ignore "$HOST_PYTHON" -m pip install --quiet --disable-pip-version-check --no-compile \
        --no-warn-conflicts --target "$@"
}

# unpack_wheels DIRECTORY --platform TAG [PACKAGE...]
unpack_wheels() {
    pip_install "$@" --python-version 3.11 --only-binary :all: -r .ci/platforms/requirements.txt
}

generate_c() {
    mkdir -p "$1/kiel/protocol/records"
    for name in "${EXTENSIONS[@]}"; do
        "$HOST_PYTHON" -m cython "$name.pyx" --output-file "$1/$name.c"
    done
    cp --parents kiel/protocol/records/*.h "$1"
}

# build_tree DIRECTORY FUNCTION
# Copies the working tree to DIRECTORY/tree, and adds the extensions that FUNCTION compiles from $CACHE/c.
build_tree() {
    (
        # The platforms share the C files, and may be prepared concurrently.
        flock 9
        cached "$CACHE/c" generate_c kiel/protocol/*.pyx kiel/protocol/records/*.{pyx,pxi,h}
    ) 9>"$CACHE/c.lock"
    cached "$1/extensions" "$2" "$CACHE/c/stamp"
    rm -rf "$1/tree"
    mkdir "$1/tree"
    tar --create --exclude={__pycache__,_build,'*.so'} kiel tests examples benchmarks docs README.md tox.ini |
        tar --extract --directory "$1/tree"
    cp -r "$1/extensions/kiel" "$1/tree"
}
