# Renders the cloud-init user data of a Muster host. It uses no provider, and the result contains no credential.

terraform {
  required_version = ">= 1.6"
}

locals {
  program = "/usr/local/sbin/muster-provision"

  # A JSON string is also a TOML string.
  agent_toml = join("\n", concat(
    ["[node]", "listen = [\"@ADDRESS@\"]", "role = ${jsonencode(var.role)}"],
    var.node_name == null ? [] : ["name = ${jsonencode(var.node_name)}"],
    ["", "[node.labels]"],
    [for label, value in var.labels : "${jsonencode(label)} = ${jsonencode(value)}"],
    ["", var.settings],
  ))

  token_command = var.join == null ? "" : join(" ", [
    for word in var.join.token_command : "'${replace(word, "'", "'\\''")}'"
  ])

  cloud_config = {
    write_files = concat(
      [
        { path = local.program, permissions = "0755", content = file("${path.module}/muster-provision") },
        { path = "/etc/muster-provision/agent.toml", permissions = "0644", content = local.agent_toml },
      ],
      var.join == null ? [] : [{
        path        = "/etc/muster-provision/token-command"
        permissions = "0700"
        content     = "#!/bin/sh\nexec ${local.token_command}\n"
      }],
    )
    runcmd = concat(
      [[local.program, "install", var.package_url, lower(var.package_sha256), var.network]],
      var.join == null ? [] : [concat([local.program, "join"], var.join.addresses)],
    )
  }
}
