<Manager ContainerPingInterval="0.5" Timeot="50.0">
  <ServiceDaemons><e string="gas07"/></ServiceDaemons>
</Manager>
