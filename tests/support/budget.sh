# Limits how many installations (real coordinators and agents) the suites start. Only ever lower these numbers.
# Those that earlier releases recorded are not counted, because each release adds one.

run_budget=49
# The other parts of the release suite.
release_budget=71

# Fails if the files after $2 list more installations than $2. $1 names the tests.
check_budget() {
    tests=$1 budget=$2
    shift 2
    started=$(sort -u "$@" </dev/null | wc -l)
    [ "$started" -gt "$budget" ] || return 0
    echo "$tests started $started installations, and the budget is $budget. Test a decision as a table, an interleaving"
    echo 'in the simulation, and a server through one action: see "Where a new test goes" in tests/README.md.'
    return 1
}
