<Container ImplLang="cpp" PingInterval="0.2" UseIFR="false">
  <DeployInfo Host="gas07" TypeModifiers="archiveContainer debug" Flags="-e fortranContainer --trace" KeepAliveTime="-1"/>
</Container>
