variable "package_url" {
  description = "URL of the .deb or .rpm package. It is stored in the user data, so it must not contain a credential."
  type        = string

  validation {
    condition     = can(regex("^(https?://[^/@\\s]+|file://)/\\S+$", var.package_url))
    error_message = "package_url must be an https://, http:// or file:// URL without a user name or password."
  }
}

variable "package_sha256" {
  description = "SHA-256 checksum of the package. A package with another checksum is not installed."
  type        = string

  validation {
    condition     = can(regex("^[0-9a-fA-F]{64}$", var.package_sha256))
    error_message = "package_sha256 must be 64 hexadecimal digits, as printed by sha256sum."
  }
}

variable "network" {
  description = "Subnet of the cluster, such as 10.0.0.0/24. The agent listens on the host's address in it."
  type        = string

  validation {
    condition     = can(cidrhost(var.network, 0))
    error_message = "network must be a subnet in CIDR notation, such as 10.0.0.0/24."
  }
}

variable "node_name" {
  description = "Name of the node. The default is the host name."
  type        = string
  default     = null

  validation {
    condition     = var.node_name == null || can(regex("^[a-z0-9][a-z0-9._-]{0,62}$", var.node_name))
    error_message = "node_name must be up to 63 characters of a-z, 0-9, '-', '.' and '_', starting with a letter or digit."
  }
}

variable "role" {
  description = "Role of the node: auto, worker or witness."
  type        = string
  default     = "auto"
  nullable    = false

  validation {
    condition     = contains(["auto", "worker", "witness"], var.role)
    error_message = "role must be auto, worker or witness."
  }
}

variable "labels" {
  description = "Labels of the node, such as its zone."
  type        = map(string)
  default     = {}
  nullable    = false
}

variable "settings" {
  description = "Further tables of agent.toml, as text."
  type        = string
  default     = ""
  nullable    = false
}

variable "join" {
  description = <<-TEXT
    Makes the host join an existing cluster at its first boot. addresses lists agents as HOST:PORT. token_command runs on
    the host and prints a join token, usually from a secret manager. Omit this to join with the enroll module instead.
  TEXT
  type        = object({ addresses = list(string), token_command = list(string) })
  default     = null

  validation {
    condition = var.join == null ? true : length(var.join.addresses) > 0 && alltrue([
      for address in var.join.addresses : can(regex("^[^-\\s]\\S*:[0-9]+$", address))
    ])
    error_message = "join.addresses must list at least one agent as HOST:PORT."
  }

  validation {
    condition = var.join == null ? true : length(var.join.token_command) > 0 && !anytrue([
      for word in var.join.token_command : strcontains(word, "muster1.")
    ])
    error_message = "join.token_command must fetch the token. A literal token would be stored in the state and the user data."
  }
}
