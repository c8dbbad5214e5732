resource "novacron_project" "store" {
  name     = "store"
  vms      = 20
  memory   = "128G"
  allow    = ["downloads"]
  pools    = ["san", "team"]
  networks = [novacron_network.office.full_name]
}

resource "novacron_grant" "ada" {
  project = novacron_project.store.name
  user    = "ada"
  role    = "operator"
}

resource "novacron_image" "own" {
  name = "own"
  file = "own.raw"
  kind = "disk"
  pool = "team"
}

resource "novacron_network" "office" {
  name   = "office"
  bridge = "br0"
}

resource "novacron_network" "back" {
  name    = "back"
  subnets = ["10.20.0.0/24"]
}

# Nearly all defaults, which a later provider must not turn into changes.
resource "novacron_vm" "web" {
  name         = "web"
  image        = novacron_image.own.name
  memory       = "64M"
  initial_node = "node-c"
}

resource "novacron_vm" "vault" {
  name         = "vault"
  image        = novacron_image.own.name
  state        = "stopped"
  initial_node = "node-a"
  pool         = "san"
  memory       = "128M"
  max_cpus     = 4
  max_memory   = "1G"
  tags         = ["prod"]
  away_from    = [novacron_vm.web.id]
  user_data    = "#cloud-config\npackages: [postgresql]\n"

  disk {
    name = "root"
    size = "9M"
  }
  disk {
    name       = "data"
    size       = "1.5M"
    pool       = "team"
    limit_iops = 500
  }
  nic {
    network    = novacron_network.back.name
    ips        = ["10.20.0.10"]
    rate_limit = "100Mbit"
  }
  firewall {
    rules = ["allow tcp:5432 from 10.20.0.0/24"]
  }
}

# Paused, or what a test finds would depend on the time of day.
resource "novacron_backup_schedule" "nightly" {
  name       = "nightly"
  target     = "safe"
  vms        = [novacron_vm.vault.id]
  at         = "2am"
  days       = ["mon-fri"]
  time_zone  = "Europe/Berlin"
  keep_daily = 7
  paused     = true
}
