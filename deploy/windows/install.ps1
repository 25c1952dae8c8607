#Requires -Version 5.1
#Requires -PSEdition Desktop
#Requires -RunAsAdministrator
<#
.SYNOPSIS
Installs or upgrades the Baton agent and CLI on this host.
.DESCRIPTION
powershell -ExecutionPolicy Bypass -File install.ps1
On failure, the exit code is 1 and an agent that was running is restarted.
.PARAMETER Remove
Removes the service and the binaries. Also removes the firewall rule. Keeps the configuration, keys and data, and the
rights of the service account.
.PARAMETER Account
The service account: a group managed service account (gMSA) such as CORP\baton$, NT SERVICE\BatonAgent, or LocalSystem.
The account becomes a local administrator, and gets the right to log on as a service. If omitted, a new service runs as
LocalSystem and an existing one keeps its account.
.PARAMETER HttpPort
Allows inbound connections to the agent on this port, which is that of "listen" under [http] in agent.toml. If omitted,
an existing rule is kept.
.PARAMETER HttpFrom
Limits that rule to these addresses or networks, separated by commas.
#>
[CmdletBinding(DefaultParameterSetName = 'Install', PositionalBinding = $false)]
param(
    [Parameter(ParameterSetName = 'Remove')][switch]$Remove,
    [Parameter(ParameterSetName = 'Install')][ValidateNotNullOrEmpty()][string]$Account,
    [Parameter(ParameterSetName = 'Install')][ValidateRange(1, 65535)][int]$HttpPort,
    [Parameter(ParameterSetName = 'Install')][ValidateNotNullOrEmpty()][string[]]$HttpFrom
)
$ErrorActionPreference = 'Stop'

# These must match the names that the agent uses.
$service = 'BatonAgent'
$data = 'C:\ProgramData\Baton'
$programs = 'C:\Program Files\Baton'
$agent = "$programs\baton-agent.exe"

function Invoke-Sc {
    $output = & sc.exe $args
    if ($LASTEXITCODE -ne 0) { throw "sc.exe $($args -join ' '): $output" }
}

# Write access here means control of the agent, and every user can create directories in ProgramData.
function New-DataFolder {
    $rights = New-Object Security.AccessControl.DirectorySecurity
    $rights.SetSecurityDescriptorSddlForm('O:BAG:BAD:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)')
    # An existing directory is left unchanged.
    [void][IO.Directory]::CreateDirectory($data, $rights)
    $found = Get-Acl $data
    $owner = $found.GetOwner([Security.Principal.SecurityIdentifier]).Value
    $isLink = [IO.File]::GetAttributes($data).HasFlag([IO.FileAttributes]::ReparsePoint)
    if ($isLink -or $owner -notin 'S-1-5-18', 'S-1-5-32-544') {
        throw "$data is a link, or is owned by $owner instead of Administrators. Find out who created it, and remove it."
    }
    if (-not $found.AreAccessRulesProtected) { [IO.Directory]::SetAccessControl($data, $rights) }
}

function Get-AccountKind([string]$Name) {
    if ($Name -eq 'LocalSystem') { return 'System' }
    if ($Name -eq "NT SERVICE\$service") { return 'Virtual' }
    if ($Name -match '^[^\\]+\\[^\\]+\$$') { return 'Managed' }
    throw ("-Account '$Name' is not supported. Name a gMSA as DOMAIN\NAME`$, NT SERVICE\$service or LocalSystem. " +
        "Set an account with a password on the service's Log On tab.")
}

function Get-AccountSid([string]$Name) {
    try { ([Security.Principal.NTAccount]$Name).Translate([Security.Principal.SecurityIdentifier]).Value }
    catch { throw "cannot find the account '$Name'. Check its name, and that a domain controller is reachable: $_" }
}

# secedit replaces all holders of a right, so the line must repeat those of the exported policy.
function Get-LogonRightLine([string[]]$Exported, [string]$Sid) {
    $line = @($Exported -match '^SeServiceLogonRight\s*=') -join ''
    $holders = @(($line -replace '^[^=]*=').Split(',').Trim() | Where-Object { $_ })
    if ("*$Sid" -notin $holders) { $holders += "*$Sid" }
    "SeServiceLogonRight = $($holders -join ',')"
}

function Invoke-Secedit {
    $output = & secedit.exe $args /areas USER_RIGHTS
    if ($LASTEXITCODE -ne 0) { throw "secedit.exe $($args -join ' '): $output" }
}

function Grant-LogonRight([string]$Sid) {
    # Only administrators can write to the data directory.
    $work = (New-Item "$data\secedit" -ItemType Directory -Force).FullName
    try {
        Invoke-Secedit /export /cfg "$work\old.inf"
        $line = Get-LogonRightLine (Get-Content "$work\old.inf") $Sid
        $header = '[Unicode]', 'Unicode=yes', '[Version]', 'signature="$CHICAGO$"', 'Revision=1', '[Privilege Rights]'
        Set-Content "$work\new.inf" ($header + $line) -Encoding Unicode
        Invoke-Secedit /configure /db "$work\new.sdb" /cfg "$work\new.inf"
    }
    finally { Remove-Item $work -Recurse -Force }
}

function Set-ServiceAccount([string]$Name) {
    $kind = Get-AccountKind $Name
    if ($kind -ne 'System') {
        $sid = Get-AccountSid $Name
        # The agent controls services and kills their processes.
        try { Add-LocalGroupMember -SID S-1-5-32-544 -Member $sid -ErrorAction Stop }
        catch { if ($_.FullyQualifiedErrorId -notlike 'MemberExists,*') { throw } }
        Grant-LogonRight $sid
    }
    Invoke-Sc config $service 'obj=' $Name
    # Windows fetches the password from the domain only for an account that is marked as managed.
    Invoke-Sc managedaccount $service "$($kind -eq 'Managed')".ToLower()
}

# With "powershell -File", a list arrives as one string.
function Get-FirewallSource([int]$Port, [string[]]$From) {
    if (-not $From) { return 'Any' }
    if (-not $Port) { throw '-HttpFrom needs -HttpPort.' }
    ($From -split ',').Trim()
}

function Set-FirewallRule([int]$Port, [string[]]$Sources) {
    $rule = @{ Name = $service; Direction = 'Inbound'; Action = 'Allow'; Program = $agent; Protocol = 'TCP' }
    $rule += @{ LocalPort = $Port; RemoteAddress = $Sources }
    if (Get-NetFirewallRule -Name $service -ErrorAction SilentlyContinue) { Set-NetFirewallRule @rule -ErrorAction Stop }
    else { [void](New-NetFirewallRule @rule -DisplayName 'Baton agent: health checks and metrics' -ErrorAction Stop) }
}

function Install-Programs {
    [void](New-Item $programs -ItemType Directory -Force)
    Copy-Item "$PSScriptRoot\*" $programs -Recurse -Force
    # A copy keeps the mark of a download, and a group policy of RemoteSigned would then refuse the scripts.
    Unblock-File "$programs\*.ps1"
    if (-not $known) {
        $about = 'Runs orders from the Baton coordinators on this host.'
        [void](New-Service $service -BinaryPathName "`"$agent`"" -DisplayName 'Baton agent' -Description $about -StartupType Automatic)
    }
    if (-not [Diagnostics.EventLog]::SourceExists($service)) { New-EventLog -LogName Application -Source $service }
    # Restart the agent one second after a crash or an error exit: leases depend on it.
    Invoke-Sc failure $service 'reset=' 0 'actions=' 'restart/1000'
    Invoke-Sc failureflag $service 1
    if ($HttpPort) { Set-FirewallRule $HttpPort $sources }
    if ($Account) { Set-ServiceAccount $Account }
}

function Remove-Programs {
    if ($known) { Invoke-Sc delete $service }
    Get-NetFirewallRule -Name $service -ErrorAction SilentlyContinue | Remove-NetFirewallRule -ErrorAction Stop
    if ([Diagnostics.EventLog]::SourceExists($service)) { Remove-EventLog -Source $service }
    # Windows cannot delete a process's working directory, and this script may have been started there.
    Set-Location $env:SystemRoot
    [Environment]::CurrentDirectory = $env:SystemRoot
    if (Test-Path $programs) { Remove-Item $programs -Recurse -Force }
}

if (-not $Remove) {
    if ($PSScriptRoot -eq $programs) {
        throw "This is the installed version. Run install.ps1 from the directory of the version that you want to install, or add -Remove."
    }
    # Check the parameters before the agent is stopped.
    $sources = Get-FirewallSource $HttpPort $HttpFrom
    if ($Account -and (Get-AccountKind $Account) -eq 'Managed') { [void](Get-AccountSid $Account) }
    New-DataFolder
}
$known = Get-Service $service -ErrorAction SilentlyContinue
$isRunning = $known -and $known.Status -ne 'Stopped'
if ($isRunning) {
    if ($Remove) { & $agent --may-remove } else { & $agent --may-restart }
    if ($LASTEXITCODE -ne 0) {
        throw "The agent was not stopped, for the reason above. To continue anyway, stop it first: Stop-Service $service"
    }
}
try {
    if ($isRunning) { Stop-Service $service }
    # The executable stays in use briefly after the service reports that it has stopped.
    Get-Process baton-agent -ErrorAction SilentlyContinue | Wait-Process -Timeout 60
    if ($Remove) { Remove-Programs } else { Install-Programs }
}
catch {
    # Usually one of the binaries is in use. Restart the agent so that the host is not left without one.
    if ($isRunning -and (Get-Service $service -ErrorAction SilentlyContinue)) {
        Start-Service $service -ErrorAction Continue
    }
    throw
}
if ($Remove) {
    "Baton was removed. $data was kept."
    exit
}
if ($isRunning) { Start-Service $service }
"Baton is installed in $programs."
if (-not (Test-Path "$data\agent.toml")) {
    "Next, with the line that `"baton ca invite agent`" prints: & '$agent' join; Start-Service $service"
}
