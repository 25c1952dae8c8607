# Functions for the scripts of the test tiers, which source this file in the repository's root.

# Programs that Debian 12 lacks are installed here.
tools=$PWD/target/tools
PATH=$PATH:$tools/bin
# Many tests wait for child processes: with one test per CPU, the machine would be 20% idle.
export NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS:-$(($(nproc) * 2))}"
as_root=
[ "$(id -u)" = 0 ] || as_root=sudo

# Runs cargo with the settings that all tiers share, so that none rebuilds what another has built.
# - clippy-driver lints during the build; a separate clippy run would compile every library again. Its binaries lack the
#   null and unaligned pointer checks of ordinary builds.
test_cargo() { RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings__CLIPPY_HACKERY__ cargo "$@"; }

# Cargo never deletes the incremental caches of other versions, features or settings.
limit_incremental_cache() {
    cache=${CARGO_TARGET_DIR:-target}/debug/incremental
    [ -d "$cache" ] && [ "$(du -sm "$cache" | cut -f1)" -gt 25600 ] || return 0
    echo "deleting $cache, which exceeds 25 GiB"
    rm -rf "$cache"
}

lab_programs='--bin baton --bin baton-agent --bin baton-coordinator --bin baton-lab --bin baton-pwsh --bin baton-sqlserver'

# Builds the tests, and the binaries that they start. For any smaller selection, cargo would build most crates a second
# time.
build_programs() {
    limit_incremental_cache
    test_cargo build --locked --workspace --all-targets "$@"
}

install_nextest() {
    cargo nextest --version >/dev/null 2>&1 || {
        echo 'installing cargo-nextest: the test runner, which limits concurrency per test group (takes a few minutes)'
        cargo install --quiet --locked cargo-nextest
    }
}

is_installed() { [ "$(dpkg-query -W -f '${Status}' "$1" 2>/dev/null)" = 'install ok installed' ]; }

# Installs Debian packages. The tests start their own servers, and exit code 101 of policy-rc.d keeps the packages from
# starting theirs.
install_debian() (
    policy=/usr/sbin/policy-rc.d
    if [ ! -e "$policy" ]; then
        trap '$as_root rm -f "$policy"' EXIT
        trap 'exit 1' HUP INT TERM
        printf '#!/bin/sh\nexit 101\n' | $as_root tee "$policy" >/dev/null && $as_root chmod +x "$policy" || exit
    fi
    $as_root apt-get update -qq &&
        $as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
)

# Installs the missing ones of these programs from conda-forge. Each argument is PROGRAM:PACKAGE.
install_conda() {
    wanted=
    for entry in "$@"; do
        command -v "${entry%:*}" >/dev/null || wanted="$wanted ${entry#*:}"
    done
    [ -n "$wanted" ] || return 0
    [ -d "$tools" ] && verb=install || verb=create
    echo "installing from conda-forge into $tools:$wanted"
    # shellcheck disable=SC2086
    micromamba "$verb" --yes --quiet --prefix "$tools" --channel conda-forge $wanted
}

# Installs these release series of MySQL from conda-forge. They stay off PATH, where they would hide MariaDB's programs.
install_mysql() {
    for series in "$@"; do
        prefix=$PWD/target/mysql-$series
        [ ! -x "$prefix/bin/mysqld" ] || [ ! -x "$prefix/bin/mysql" ] || continue
        echo "installing from conda-forge into $prefix: MySQL $series"
        micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge \
            "mysql-server=$series" "mysql-client=$series" || return
    done
}

# Use tmpfs: hundreds of servers, logs and journals fsync at every step, which takes half their time on a disk. The
# cleanup process has its own session, so it survives if this run is killed. A lock shows that cleanup is pending;
# without one, the next run cleans up.
keep_files_in_memory() {
    memory=/dev/shm
    for left in $(find "$memory" -mindepth 1 -maxdepth 1 -type d -name 'baton-tests.*' -mmin +1 2>/dev/null || true); do
        flock --nonblock "$left" rm -rf "$left" 2>/dev/null || echo "not removed: $left"
    done
    shared=$(df -kP "$memory" 2>/dev/null | awk 'END { print $4 }')
    available=$(awk '/^MemAvailable:/ { print $2 }' /proc/meminfo)
    if [ -z "${TMPDIR:-}" ] && [ "$(stat -f -c %T "$memory" 2>/dev/null)" = tmpfs ] &&
        [ "${shared:-0}" -gt 4194304 ] && [ "${available:-0}" -gt 8388608 ] &&
        files=$(mktemp -d "$memory/baton-tests.XXXXXXXX"); then
        exec 9<"$files"
        flock --shared 9
        echo "$files/" >"$files/name"
        # The cleanup of killed tests finds their servers through these files, so keep them while any command line refers to
        # them.
        run=$$ files=$files setsid sh -c '
            tail --pid="$run" -f /dev/null
            cd "$files"
            waited=0
            while grep -qsF -f name /proc/[0-9]*/cmdline && [ $((waited = waited + 1)) -lt 60 ]; do sleep 1; done
            rm -rf "$files"
        ' </dev/null >/dev/null 2>&1 &
        exec 9<&-
        # Servers run under their own user and need write access.
        chmod 1777 "$files"
        # Some systems mount it noexec, and the tests write executables.
        printf '#!/bin/sh\n' >"$files/program"
        chmod +x "$files/program"
        if "$files/program" 2>/dev/null; then
            TMPDIR=$files
            export TMPDIR
            echo "test files are in memory: $files (to use a disk: TMPDIR=/tmp tests/run)"
        fi
    fi
}
