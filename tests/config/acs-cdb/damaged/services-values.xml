<acs_services_definition instance="-1"/>
