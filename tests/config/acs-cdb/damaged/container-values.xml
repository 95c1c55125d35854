<?xml version="1.0" encoding="ISO-8859-1"?>
<Container ImplLang="c++" UseIFR="yes" PingInterval="often">
  <DeployInfo Host="gas01" StartOnDemand="maybe"/>
</Container>
