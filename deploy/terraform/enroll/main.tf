# Forms a cluster of hosts that have booted with the parent module's user data. Join tokens pass from host to host over
# SSH, and never enter the state or the plan.

terraform {
  required_version = ">= 1.6"
}

variable "hosts" {
  description = "All hosts of the cluster: an SSH destination such as admin@192.0.2.1, and an ID that changes when the machine is replaced."
  type        = list(object({ ssh = string, id = string }))

  validation {
    condition     = length(var.hosts) > 0 && alltrue([for host in var.hosts : can(regex("^[^-\\s]\\S*$", host.ssh))])
    error_message = "hosts must list at least one host, each with an SSH destination such as admin@192.0.2.1."
  }
}

variable "create_cluster" {
  description = "Name of the cluster to create if none of the hosts is in one. Without it, that case is an error."
  type        = string
  default     = null

  validation {
    condition     = var.create_cluster == null || can(regex("^[a-z0-9][a-z0-9._-]{0,62}$", var.create_cluster))
    error_message = "create_cluster must be up to 63 characters of a-z, 0-9, '-', '.' and '_', starting with a letter or digit."
  }
}

variable "ssh_options" {
  description = "Further arguments of ssh, such as [\"-i\", \"key\"]."
  type        = list(string)
  default     = []
  nullable    = false
}

resource "terraform_data" "cluster" {
  triggers_replace = var.hosts

  provisioner "local-exec" {
    interpreter = ["bash"]
    command     = "${path.module}/enroll"
    environment = {
      ENROLL_HOSTS       = join("\n", var.hosts[*].ssh)
      ENROLL_CREATE      = var.create_cluster == null ? "" : var.create_cluster
      ENROLL_SSH_OPTIONS = join("\n", var.ssh_options)
    }
  }
}
