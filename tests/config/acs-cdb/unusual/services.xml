<?xml version="1.0"?>
<acs_services_definition instance="3">
  <naming_service/>
  <notification_service name="Bulk" domain="BULK"/>
  <notification_service name="Fast"/>
  <rdb_cdb config_name="TEST" host="gas08"/>
  <manager host="gas07" recovery="true"/>
  <telescope/>
</acs_services_definition>
