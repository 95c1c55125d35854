<?xml version="1.0" encoding="ISO-8859-1"?>
<Manager xmlns="urn:schemas-cosylab-com:Manager:1.0" xmlns:cdb="urn:schemas-cosylab-com:CDB:1.0" ContainerPingInterval="30.0">
  <Startup>
    <cdb:_ string="SITE/WEST/POWER"/>
    <cdb:e string="SITE/WEST/GONE"/>
  </Startup>
</Manager>
