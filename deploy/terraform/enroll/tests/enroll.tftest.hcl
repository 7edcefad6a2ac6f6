run "a_replaced_machine_is_enrolled_again" {
  command = plan

  variables {
    hosts = [{ ssh = "admin@host.invalid", id = "machine-1" }]
  }

  assert {
    condition     = terraform_data.cluster.triggers_replace[0].id == "machine-1"
    error_message = "The machine's ID must trigger the enrollment."
  }
}

run "options_and_commands_are_not_accepted_as_names" {
  command = plan

  variables {
    hosts          = [{ ssh = "-v", id = "machine-1" }]
    create_cluster = "a; b"
  }

  expect_failures = [var.hosts, var.create_cluster]
}
