# This workflow has never been run: Baton's development machine has no access to GitHub, Docker or Windows Server.
# "tests/long workflow" only lints it. Expect the first runs to find faults in the workflow and in Baton.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  schedule:
    - cron: "0 3 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_INCREMENTAL: "0"
  # The rust-version of Cargo.toml.
  RUSTUP_TOOLCHAIN: "1.100.1"

jobs:
  debian:
    name: Tests on Debian 12
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.100.1-bookworm
      # The tests boot systemd in their own namespaces, leave orphaned processes to init, and write to /dev/shm.
      options: --privileged --init --tmpfs /dev/shm:exec,size=6g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # tests/long upgrade builds the released commits.
          fetch-depth: 0
      - name: Trust the checkout, which another user owns
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      # tests/run installs the programs that Debian lacks with micromamba.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run
        if: github.event_name != 'schedule'
      - run: tests/long release
        if: github.event_name == 'schedule'

  sqlserver:
    name: Conformance kit on SQL Server containers
    runs-on: ubuntu-24.04
    # A case that differs can wait for two minutes before it gives up.
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo build --locked --workspace --bin baton-lab
      - run: docker compose -f tests/fakes/sqlserver/real/compose.yaml up --wait
      - run: target/debug/baton-lab sqlserver --real tests/fakes/sqlserver/real/servers.toml
      - name: Keep the evidence, also if a case differs
        if: always()
        uses: actions/upload-artifact@v4
        with:
          name: sqlserver-evidence
          path: sqlserver-evidence.json
      - name: Show the servers' logs
        if: failure()
        run: docker compose -f tests/fakes/sqlserver/real/compose.yaml logs

  windows-login:
    name: Windows authentication on SQL Server Express
    runs-on: windows-2022
    timeout-minutes: 90
    defaults:
      run:
        shell: powershell
    env:
      AWS_LC_SYS_PREBUILT_NASM: "1"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install $env:RUSTUP_TOOLCHAIN --profile minimal
      # Setup makes the current user a sysadmin of the named instance SQLEXPRESS.
      - run: choco install sql-server-express --yes --no-progress
      - name: Enable TCP on a dynamic port, and start SQL Server Browser
        run: |
          $root = 'HKLM:\SOFTWARE\Microsoft\Microsoft SQL Server'
          $id = (Get-ItemProperty "$root\Instance Names\SQL").SQLEXPRESS
          Set-ItemProperty "$root\$id\MSSQLServer\SuperSocketNetLib\Tcp" Enabled 1
          Restart-Service 'MSSQL$SQLEXPRESS' -Force
          Set-Service SQLBrowser -StartupType Manual
          Start-Service SQLBrowser
      - name: Log in with the process's own account, then with a user and password
        run: |
          function Test-Login([string]$Login, [hashtable]$Account) {
              $env:BATON_SQL_LOGIN = $Login
              $env:BATON_SQL_CONNECTION = ConvertTo-Json -Compress ($Account + @{
                  kind = 'sqlserver'; host = $env:COMPUTERNAME; instance_name = 'SQLEXPRESS'
                  database = 'master'; tls = 'trust'; authentication = 'windows'
              })
              cargo test --locked -p baton-agent-actions --test windows -- --ignored windows_account_logs_in
              if ($LASTEXITCODE -ne 0) { throw "the login as $Login failed" }
          }
          Test-Login (whoami) @{}

          $user = "$env:COMPUTERNAME\batonsql"
          $password = "Aa1-$(New-Guid)"
          New-LocalUser batonsql -Password (ConvertTo-SecureString $password -AsPlainText -Force)
          $server = [Data.SqlClient.SqlConnection]::new('Server=.\SQLEXPRESS;Integrated Security=true')
          $server.Open()
          [Data.SqlClient.SqlCommand]::new("CREATE LOGIN [$user] FROM WINDOWS", $server).ExecuteNonQuery()
          Test-Login $user @{ user = $user; password = $password }

  windows:
    name: Windows tests on ${{ matrix.runner }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        runner: [windows-2022, windows-2025]
    defaults:
      run:
        shell: cmd
    steps:
      - name: Keep the line endings of golden files
        run: git config --global core.autocrlf false
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install %RUSTUP_TOOLCHAIN% --profile minimal
      - run: powershell -ExecutionPolicy Bypass -File tests\windows-server.ps1
