# Runs parts of tests/long so that a repeated command continues where the last one ended.

evidence=$PWD/target/long
# One line for each finished part: name, result, seconds and digest.
results=$evidence/results

# A digest of the files that can change the result of part $1, whether they are committed or not.
source_digest() {
    case $1 in
    run) set -- . ;;
    # These execute or package the manual.
    components | scenarios | failovers | systems | web) set -- . ':!tests/*.md' ':!CONTRIBUTING.md' ':!ARCHITECTURE.md' ;;
    *) set -- . ':!*.md' ;;
    esac
    git ls-files -z --cached --others --exclude-standard -- "$@" | LC_ALL=C sort -zu |
        xargs -0 sh -c 'for file; do [ ! -f "$file" ] || printf "%s\0" "$file"; done' sh |
        xargs -0 sha256sum | sha256sum | cut -c1-16
}

has_passed() { grep -q "^$1 passed [0-9]* $(source_digest "$1")\$" "$results"; }
failed_last_time() { grep "^$1 " "$results" | tail -n 1 | grep -q ' FAILED '; }

# Reads the test runner's logs, and prints the last result of each test: status, seconds, binary and name. A test's
# output follows its status line. A test that passes after a failure is FLAKY.
test_results() {
    awk '
        /^ *Starting [0-9]+ tests? across / { is_interrupted = 0 }
        /^ *Cancell?ing due to (interrupt|signal)/ { is_interrupted = 1 }
        !is_interrupted && /^ *(PASS|LEAK|FAIL|TIMEOUT|SIG[A-Z]+) \[ *[0-9.]+s\] / {
            test = $(NF - 1) " " $NF
            status[test] = $1 == "LEAK" ? "PASS" : $1
            if (status[test] != "PASS") has_failed[test] = 1
            else if (test in has_failed) status[test] = "FLAKY"
            seconds[test] = substr($0, index($0, "[") + 1) + 0
        }
        !is_interrupted && /NOT TRIED/ && status[test] == "PASS" { status[test] = "UNTRIED" }
        END { for (test in status) print status[test], seconds[test], test }
    ' "$@" </dev/null
}

# Runs the test runner's command line, without the tests that have passed according to the log $1.
resume_tests() {
    log=$1
    shift
    touch "$log" || return
    {
        echo "profile.release.default-filter = '''all()"
        test_results "$log" | awk '$1 == "PASS" { print "- (binary_id(=" $3 ") & test(=" $4 "))" }'
        echo "'''"
    } >"$log.toml"

    # A filter that selects nothing is a mistake, unless its tests have all passed.
    grep -q binary_id "$log.toml" && if_none=pass || if_none=fail
    rm -f "$log.passed"
    {
        "$@" --profile release --tool-config-file "long:$log.toml" --retries 0 --no-tests "$if_none" --color never \
            --status-level pass --final-status-level none --success-output immediate 2>&1 && touch "$log.passed"
    } | tee -a "$log" | grep --line-buffered -E '^ *([A-Z]+|Summary) \[|^error'

    if test_results "$log" | grep -v '^PASS ' || [ ! -e "$log.passed" ]; then
        echo "the tests' output is in $log"
        return 1
    fi
}

# Runs those of the parts that have not passed on the current sources, starting with those that failed last time. A
# part keeps its own progress in files whose names start with $progress.
release() {
    # Without git, every tree would have the same digest.
    git rev-parse --git-dir >/dev/null && mkdir -p "$evidence" && touch "$results" || return
    failed=
    others=
    for part; do
        if failed_last_time "$part"; then failed="$failed $part"; else others="$others $part"; fi
    done

    for part in $failed $others; do
        ! has_passed "$part" || continue
        echo "part $part"
        digest=$(source_digest "$part")
        begun=$(date +%s)
        export BATON_INSTALLATIONS="$evidence/$part.$digest.installations"
        touch "$BATON_INSTALLATIONS" || return
        if (progress=$evidence/$part.$digest && "$part"); then result=passed; else result=FAILED; fi
        echo "$part $result $(($(date +%s) - begun)) $digest" >>"$results"
    done
    summarize_release "$@" && check_release_budget "$@"
}

check_release_budget() {
    for part; do
        shift
        list=$evidence/$part.$(source_digest "$part").installations
        if [ "$part" = run ]; then check_budget 'The part "run"' "$run_budget" "$list" || return; else set -- "$@" "$list"; fi
    done
    check_budget 'The parts other than "run"' "$release_budget" "$@"
}

summarize_release() {
    echo 'slowest tests, in seconds:'
    for part; do
        for log in "$evidence/$part.$(source_digest "$part")"*.log; do
            [ ! -e "$log" ] || test_results "$log"
        done
    done | cut -d' ' -f2- | sort -rn | head -n 20

    status=0
    for part; do
        awk -v part="$part" -v digest="$(source_digest "$part")" '
            $1 == part && $4 == digest { result = $2; seconds += $3 }
            END {
                if (result == "") print part, "must run again: its sources have changed"
                else printf "%s %s after %.1f min\n", part, result, seconds / 60
                exit result != "passed"
            }
        ' "$results" || status=1
    done
    return $status
}
