variables {
  package_url    = "https://packages.example.org/muster.deb"
  package_sha256 = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
  network        = "10.0.0.0/24"
}

run "a_host_only_installs_by_default" {
  command = plan

  assert {
    condition     = startswith(output.user_data, "#cloud-config\n") && length(output.user_data) < 16384
    error_message = "The user data must be a cloud-config within the 16 KiB that EC2 accepts."
  }

  assert {
    condition     = [for command in yamldecode(output.user_data).runcmd : command[1]] == ["install"]
    error_message = "A replaced host must never create a cluster by itself."
  }
}

run "text_is_quoted" {
  command = plan

  variables {
    labels = { "rack row" = "a\"\nb" }
    join   = { addresses = ["10.0.0.1:7420", "[fd00::2]:7420"], token_command = ["fetch", "it's $(here)"] }
  }

  assert {
    condition     = strcontains(output.cloud_config.write_files[1].content, "\n\"rack row\" = \"a\\\"\\nb\"\n")
    error_message = "Labels must be TOML strings."
  }

  assert {
    condition     = output.cloud_config.write_files[2].content == "#!/bin/sh\nexec 'fetch' 'it'\\''s $(here)'\n"
    error_message = "The words of the token command must be quoted for the shell."
  }

  assert {
    condition     = join(" ", slice(output.cloud_config.runcmd[1], 1, 4)) == "join 10.0.0.1:7420 [fd00::2]:7420"
    error_message = "The host must try every address."
  }
}

run "invalid_values_and_credentials_are_rejected" {
  command = plan

  variables {
    package_url    = "https://me:password@packages.example.org/muster.deb"
    package_sha256 = "none"
    network        = "10.0.0.1"
    node_name      = "N 1"
    role           = "voter"
    join           = { addresses = ["10.0.0.1:7420"], token_command = ["echo", "muster1.abc"] }
  }

  expect_failures = [var.package_url, var.package_sha256, var.network, var.node_name, var.role, var.join]
}
