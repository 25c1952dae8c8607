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
Removes the service and the binaries. Keeps the configuration, keys and data.
#>
param([switch]$Remove)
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

function Install-Programs {
    [void](New-Item $programs -ItemType Directory -Force)
    Copy-Item "$PSScriptRoot\*" $programs -Recurse -Force
    if (-not $known) {
        $about = 'Runs orders from the Baton coordinators on this host.'
        [void](New-Service $service -BinaryPathName "`"$agent`"" -DisplayName 'Baton agent' -Description $about -StartupType Automatic)
    }
    if (-not [Diagnostics.EventLog]::SourceExists($service)) { New-EventLog -LogName Application -Source $service }
    # Restart the agent one second after a crash or an error exit: leases depend on it.
    Invoke-Sc failure $service 'reset=' 0 'actions=' 'restart/1000'
    Invoke-Sc failureflag $service 1
}

function Remove-Programs {
    if ($known) { Invoke-Sc delete $service }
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
    New-DataFolder
}
$known = Get-Service $service -ErrorAction SilentlyContinue
$isRunning = $known -and $known.Status -ne 'Stopped'
if ($isRunning) {
    & $agent --may-restart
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
